//! The table of file kind × damage × role × stop, and random damage, in the simulation.
//!
//! A failure lists every failing cell with the command that runs it.

use std::process::Command;

/// Runs `chaos damage`, and returns its output if every run passes.
pub(crate) fn damage(arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let ran = command.arg("damage").args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(ran.status.success(), "{printed}{}", String::from_utf8_lossy(&ran.stderr));
    printed
}

#[test]
fn every_kind_of_file_and_damage_is_repaired() {
    damage("--sim --table covering");
}

/// The `damage` step of `scripts/test long` runs the full table, which exceeds a test's time limit.
mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_restored_node_loses_nothing_in_any_restart_order() {
        damage("--sim --cell node:older/leader/all-killed --seeds 6");
    }

    #[test]
    #[ignore = "slow"]
    fn power_cuts_are_no_damage_in_any_restart_order() {
        damage("--sim --cell none/mixed/all-power-cut --seeds 6");
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs() {
        let run = || damage("--sim --seed 7 --trace");
        assert!(run() == run(), "two runs of seed 7 differ");
    }

    #[test]
    #[ignore = "slow"]
    fn random_damage_loses_nothing() {
        assert!(!damage("--sim --seeds 2").contains("\n0 faults applied"));
    }
}
