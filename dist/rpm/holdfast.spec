# dist/build-rpm unpacks the Debian package for this file, so the only list of files is in crates/holdfast/Cargo.toml.
Name: holdfast
Version: %{deb_version}
Release: %{deb_revision}
Summary: Replicated block storage
License: %{crate_license}
Group: System Environment/Daemons
Packager: %{deb_maintainer}
Requires: /usr/bin/systemd-sysusers
Recommends: e2fsprogs, kmod
Suggests: fio, iputils, nfs-ganesha-vfs, qemu-img, xfsprogs

# The files are stripped and compressed already, and may be those of another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# Every version of RPM reads gzip, and hosts in FIPS mode refuse weaker digests than SHA-256.
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8

%description
%{deb_description}

%install
cp -a %{unpacked}/root/. %{buildroot}

%files -f %{unpacked}/files

# Each script translates RPM's argument, the number of versions that stay installed, to the action of
# dpkg, and continues with the script of dist/debian.
%post -f %{unpacked}/scripts/postinst
set -- configure

%preun -f %{unpacked}/scripts/prerm
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi

%postun -f %{unpacked}/scripts/postrm
if [ "$1" = 0 ]; then set -- purge; else set -- upgrade; fi
