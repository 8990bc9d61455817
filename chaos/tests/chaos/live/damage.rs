//! Damage to the files of real processes.

#[test]
#[ignore = "slow"]
fn every_kind_of_file_and_damage_is_repaired() {
    crate::damage::damage("--table covering");
}

/// The simulated disk has no symbolic links.
#[test]
#[ignore = "slow"]
fn links_cost_a_sole_replica_no_record() {
    crate::damage::damage("--table full --only link/sole/killed");
}
