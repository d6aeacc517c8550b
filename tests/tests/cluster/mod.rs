//! Clusters of real processes under the verifying client, while nodes are killed, stopped or
//! partitioned, and the volume moves.

mod attachments;
mod clients;
mod compute;
mod corrupt;
mod disk_takeover;
mod drain;
mod explain;
mod heal;
mod last_copy;
mod late;
mod lost_map;
mod metadata;
mod metadata_loss;
mod minimum;
mod moved;
mod network;
mod node_failures;
mod placement;
mod qos;
mod recover;
mod reinstalled;
mod relays;
mod restored_metadata;
mod returned_replica;
mod rollback;
mod scrub;
mod shards;
mod sick_disks;
mod stale;
mod successor;
mod top;
mod two_histories;
mod upgrade;
mod visible;
mod volume;
