//! Makes one part of a running node sick, from outside its process.

mod name_server;
mod throttled_disk;

pub use name_server::{NameServer, start_by_name};
pub use throttled_disk::ThrottledDisk;

use std::process::Command;

/// Makes a node's command the last arguments of `outer`.
pub fn wrap(node: &mut Command, mut outer: Command) -> &mut Command {
    outer.arg(node.get_program()).args(node.get_args());
    for (name, value) in node.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    *node = outer;
    node
}
