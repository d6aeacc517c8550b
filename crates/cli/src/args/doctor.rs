//! `holdfast doctor`

use super::{NodeSettings, OutputArg, values::peer};
use clap::{Arg, Args};

/// The node settings that the help of `doctor` lists. It accepts all the others too.
const SHOWN: [&str; 8] =
    ["config", "data_dir", "disk", "wal_disk", "backend", "seed", "peer_api", "output"];

/// The settings of the node whose host is checked.
#[derive(Debug, Args)]
#[command(mut_args = hide_unless_shown)]
pub(crate) struct DoctorArgs {
    /// Also compare this host's clock with that of the nodes whose management API listens here.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = peer)]
    pub(crate) peer_api: Vec<String>,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) settings: NodeSettings,
}

fn hide_unless_shown(arg: Arg) -> Arg {
    let is_shown = SHOWN.contains(&arg.get_id().as_str());
    arg.hide(!is_shown)
}
