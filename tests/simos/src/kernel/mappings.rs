//! The calls that map memory.

use super::descriptors::Object;
use super::{Halt, Kernel, Outcome, has};
use crate::host::memory::AddressSpace;
use libc::c_int;
use rustix::io::Errno;

impl Kernel {
    pub(super) fn memory(&mut self) -> Outcome<&mut AddressSpace> {
        self.process().memory.as_mut().ok_or(Halt::Unsupported)
    }

    pub(super) fn map(
        &mut self,
        [address, len, protection, flags, fd, offset]: [u64; 6],
    ) -> Outcome {
        let at = has(flags, libc::MAP_FIXED).then_some(address);
        if len == 0 {
            return Err(Errno::INVAL.into());
        }
        if has(flags, libc::MAP_ANONYMOUS) {
            return Ok(self.memory()?.map(at, len, protection as c_int, None)?);
        }
        let file = self.file(fd)?;
        match &self.files[file].object {
            Object::Host(file) => {
                let file = file.try_clone().map_err(|_| Errno::NFILE)?;
                Ok(self.memory()?.map(at, len, protection as c_int, Some((&file, offset)))?)
            }
            // The mapping is a copy, which does not follow later changes of the file.
            Object::Inode(inode) if at.is_none() && !has(protection, libc::PROT_WRITE) => {
                let mut bytes = self.tree.contents(*inode)?.0.read(offset, len);
                bytes.resize(len as usize, 0);
                Ok(self.memory()?.map_bytes(&bytes, protection as c_int)?)
            }
            _ => Err(Halt::Unsupported),
        }
    }
}
