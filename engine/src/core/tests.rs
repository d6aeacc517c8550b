//! The core's tests: exact commands for given events, and random runs against
//! model replicas.

mod attach;
mod catchup;
mod drives;
mod full;
mod hedge;
mod history;
mod lease;
mod max_wait;
mod members;
mod membership;
mod minimum;
mod model;
mod network;
mod overflow;
mod overlap;
mod qos;
mod random;
mod repair;
mod rests;
mod rig;
mod rollback;
mod serve;
mod sets;
mod snapshots;
mod space;
mod stopping;
mod tap;
mod trailing_learner;
mod trailing_voter;
mod world;
