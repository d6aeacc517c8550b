//! Real processes killed, stopped, cut off and denied space at random, under the
//! verifying client.

mod calm;
mod chaos;
mod divided;
mod interrupted;
mod one_node;
mod power;
