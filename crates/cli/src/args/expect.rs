//! The flags that state the preconditions of a change.

use crate::failure::Failure;
use clap::Args;
use holdfast_api::types::Expect;

/// The precondition of a change that does not depend on the volume's attachment.
#[derive(Debug, Default, Args)]
pub(crate) struct IfIdArg {
    /// Require this volume id, which rules out a newer volume of the same name
    #[arg(long, value_name = "ID")]
    if_id: Option<String>,
}

impl IfIdArg {
    /// Converts the flag to the API's preconditions.
    pub(crate) fn expect(&self) -> Expect {
        Expect { if_id: self.if_id.clone(), ..Expect::default() }
    }

    /// Checks the id of the volume `name`, for a change that the API does not make.
    pub(crate) fn check(&self, name: &str, id: &str) -> Result<(), Failure> {
        match &self.if_id {
            Some(wanted) if wanted != id => Err(format!(
                "there is no volume {name} with the id {wanted}; the name now belongs to a different volume"
            )
            .into()),
            _ => Ok(()),
        }
    }
}

/// Preconditions for scripts that may be retried. A change that is already in effect succeeds.
#[derive(Debug, Args)]
#[command(next_help_heading = "Preconditions")]
pub(crate) struct ExpectArgs {
    /// Require this volume id, which rules out a newer volume of the same name
    #[arg(long, value_name = "ID")]
    if_id: Option<String>,
    /// Require that the volume is detached
    #[arg(long)]
    if_free: bool,
    /// Require that the volume was attached to this node, even if its engine has moved since
    #[arg(long, value_name = "NODE")]
    if_node: Option<String>,
    /// Require this attachment number, as shown by `volume show`
    #[arg(long, value_name = "N")]
    if_attachment: Option<u64>,
    /// Require this epoch, as shown by `volume show --wide`; every engine start raises it
    #[arg(long, value_name = "N")]
    if_epoch: Option<u64>,
}

impl ExpectArgs {
    /// Converts the flags to the API's preconditions.
    pub(crate) fn expect(&self) -> Expect {
        Expect {
            if_id: self.if_id.clone(),
            if_free: self.if_free,
            if_node: self.if_node.clone(),
            if_attachment: self.if_attachment,
            if_epoch: self.if_epoch,
        }
    }
}
