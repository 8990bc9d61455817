//! The table of file kind × damage × role × stop.

use clap::ValueEnum as _;

use super::{
    files::FileKind,
    injury::{Damage, Injury},
    plan::{Cell, Role, Stop},
};

const ROLES: [Role; 2] = [Role::Leader, Role::Follower];
const STOPS: [Stop; 3] = [Stop::Clean, Stop::Killed, Stop::AllKilled];

const COVERING: [&str; 12] = [
    "oldest-segment:remove+transaction-index:remove+leader-epochs:remove+offsets-segment:flip\
     +log-starts:flip+cleaner-offsets:zero+scrub-progress:flip/leader/clean",
    "node:older/leader/all-killed",
    "active-segment:truncate+manifest:zero+producer-snapshot:flip+journal:flip\
     +recovery-points:unreadable+metadata-log:flip/follower/all-killed",
    "partition:remove+offset-index:flip+time-index:zero+transactions-segment:unreadable\
     +high-watermarks:truncate+log-list:zero+metadata-store:remove/leader/killed",
    "partition-metadata:flip+owner-marker:remove+producer-owners:flip+meta-properties:zero\
     +directory-marker:remove+clean-shutdown:truncate+directory-state:flip/follower/clean",
    "log-directory:older+checkpoint-copy:flip/follower/killed",
    "closed-segment:flip/all/all-killed",
    "active-segment:failed-sync+manifest-stamp:remove/leader/clean/running",
    "partition:move+partition:copy+closed-segment:flip+active-segment:truncate+receipts:flip\
     /sole/killed",
    "active-segment:replace+journal:remove/sole/killed/running",
    "journal:flip/sole/power-cut",
    "journal:truncate/sole/killed",
];

/// Every possible cell. Those that damage different partitions in the same way share a cluster.
#[must_use]
pub fn table(is_simulated: bool) -> Vec<Cell> {
    let mut cells = Vec::new();
    for role in ROLES.into_iter().chain([Role::All]) {
        for stop in STOPS {
            for &damage in Damage::value_variants() {
                let is_running = damage == Damage::FailedSync;
                let cell = |injuries| Cell { injuries, role, stop, is_running };
                let (shared, alone): (Vec<_>, Vec<_>) = FileKind::all(is_simulated)
                    .map(|file| Injury { file, damage })
                    .filter(|injury| cell(Vec::new()).allows(*injury))
                    .partition(|injury| injury.file.is_of_partition());
                cells.extend((!shared.is_empty()).then(|| cell(shared)));
                cells.extend(alone.into_iter().map(|injury| cell(vec![injury])));
            }
        }
    }
    for stop in Stop::OF_ONE {
        cells.push(Cell { injuries: Vec::new(), role: Role::Sole, stop, is_running: false });
        for damage in damages(is_simulated) {
            cells.extend([false, true].into_iter().flat_map(|it| sole_cells(damage, stop, it)));
        }
    }
    cells
}

/// The simulated disk has no symbolic links.
fn damages(is_simulated: bool) -> impl Iterator<Item = Damage> {
    Damage::value_variants().iter().copied().filter(move |it| !is_simulated || *it != Damage::Link)
}

/// The small files of a log directory hold no records, so they share a node too.
fn sole_cells(damage: Damage, stop: Stop, is_running: bool) -> Vec<Cell> {
    let all = FileKind::all(true).map(|file| Injury { file, damage });
    let injuries: Vec<_> = all.filter(|it| it.is_possible_alone(stop, is_running)).collect();
    let groups = injuries.chunk_by(|one, next| {
        next.file < FileKind::Journal && one.file.is_of_partition() == next.file.is_of_partition()
    });
    groups.map(|it| Cell { injuries: it.to_vec(), role: Role::Sole, stop, is_running }).collect()
}

/// A few runs that include every simulated file kind, every damage, every role and its stops.
#[must_use]
pub fn covering_cells() -> Vec<Cell> {
    COVERING.iter().map(|cell| cell.parse().expect("a test parses them")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_tables_cover_every_dimension() {
        for cells in [covering_cells(), table(true)] {
            for file in FileKind::all(true) {
                assert!(cells.iter().any(|cell| cell.has(|it| it.file == file)), "{file:?}");
            }
            for damage in damages(true) {
                assert!(cells.iter().any(|cell| cell.has(|it| it.damage == damage)), "{damage:?}");
            }
            let sole = [Stop::Killed, Stop::PowerCut].map(|stop| (Role::Sole, stop));
            for pair in
                ROLES.into_iter().flat_map(|role| STOPS.map(|stop| (role, stop))).chain(sole)
            {
                assert!(cells.iter().any(|cell| (cell.role, cell.stop) == pair), "{pair:?}");
            }
        }
    }

    #[test]
    fn a_printed_cell_selects_the_same_cell() {
        for cell in table(false) {
            assert_eq!(cell.to_string().parse(), Ok(cell));
        }
        for bad in [
            "",
            "node/leader/clean",
            "node:flip/leader/clean",
            "none/leader/never",
            "none/sole/all-killed",
        ] {
            assert!(bad.parse::<Cell>().is_err(), "{bad}");
        }
    }
}
