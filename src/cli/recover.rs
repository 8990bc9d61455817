//! `quorum recover`: a quorum from a surviving minority, offline.

use std::path::PathBuf;

use clap::Args;

use super::{failure::Failure, output::Out};
use crate::node::{self, Survivor};

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// Configuration file of the surviving node, which must be stopped
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Perform the recovery; pass the confirmation token printed by a run without this option
    #[arg(long, value_name = "TOKEN")]
    confirm: Option<String>,
}

pub(super) async fn run(args: &RecoverArgs, out: &mut Out) -> Result<(), Failure> {
    let survivor = node::recover(&args.config, args.confirm.as_deref()).await?;
    if out.is_json() {
        return out.json(&survivor);
    }
    if let Some(peer) = survivor.recovered_as {
        return out.note(&format!(
            "node {} is now the only voter of cluster {}, as peer {peer}. Start it.\n\
             Never start another former member with its old data. Wipe its log directories and \
             metadata.log.dir first, so that it joins as a new member. Then promote it with \
             'ottla quorum add-voter'.",
            survivor.node, survivor.cluster_id
        ));
    }
    inspect(&survivor, out)
}

fn inspect(survivor: &Survivor, out: &mut Out) -> Result<(), Failure> {
    out.note(&format!(
        "node {}, peer {}, cluster {}. Last known voters:",
        survivor.node, survivor.peer, survivor.cluster_id
    ))?;
    out.rows(&survivor.voters, &["node", "peer", "directory"], |voter| {
        vec![voter.node.to_string(), voter.peer.to_string(), voter.directory.clone()]
    })?;
    out.note("")?;
    let columns = ["last term", "last index", "committed", "applied", "term"];
    out.rows(std::slice::from_ref(survivor), &columns, |one| {
        let numbers = [one.last_term, one.last_index, one.committed, one.applied, one.term];
        numbers.map(|number| number.to_string()).to_vec()
    })?;
    out.note(&format!(
        "
Recover only if a majority of the voters is permanently lost. If you can restart them, do that.
Compare LAST TERM, then LAST INDEX, on all surviving nodes, and recover the node with the highest.

Lost: every metadata change after index {}, even if acknowledged. This includes topics, configs
and membership changes that the lost voters committed and this node never received.
Kept: every change up to that index, including changes that were never acknowledged.
Warning: never start a former member with its old data. A majority of the former voters would
resume the old cluster alongside the new one (split brain). First wipe the data directories of all
other members, including survivors. Their records are lost unless you copy them elsewhere first.

To make this node the only voter:
  ottla quorum recover --config FILE --confirm {}",
        survivor.last_index, survivor.confirmation
    ))
}
