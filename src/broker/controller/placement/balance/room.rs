//! What a broker can still store.
//!
//! The broker puts a new replica where there are fewest logs, so that is what is asked here. Log
//! directories that have equally much room may share a volume: what one takes, the others lose.

/// A log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// How many logs are in it.
    pub logs: usize,
    /// How much may still be put there.
    pub bytes: u64,
}

/// The log directories of a broker, in its own order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rooms(Vec<Room>);

impl Rooms {
    /// Of these directories. Without any the broker can take nothing.
    #[must_use]
    pub const fn new(rooms: Vec<Room>) -> Self {
        Self(rooms)
    }

    /// Of a broker that can take whatever comes.
    #[must_use]
    pub fn unbounded() -> Self {
        Self(vec![Room { logs: 0, bytes: u64::MAX }])
    }

    /// How much there is where the next replica goes.
    #[must_use]
    pub fn next_bytes(&self) -> u64 {
        self.next().map_or(0, |at| self.0[at].bytes)
    }

    /// Counts in a replica that is yet to come.
    pub fn put(&mut self, bytes: u64) {
        self.add(None, bytes);
    }

    /// Counts a new replica in the directory `at`, or where the next one goes if that is unknown.
    pub(crate) fn add(&mut self, at: Option<usize>, bytes: u64) {
        if let Some(at) = at.filter(|at| *at < self.0.len()).or_else(|| self.next()) {
            self.0[at].logs = self.0[at].logs.saturating_add(1);
            self.grow(Some(at), bytes);
        }
    }

    /// Counts in what a replica that is there has yet to copy. It counts everywhere where its
    /// directory is not known.
    pub fn grow(&mut self, at: Option<usize>, bytes: u64) {
        let volume = at.and_then(|at| self.0.get(at)).map(|room| room.bytes);
        for room in &mut self.0 {
            if volume.is_none_or(|volume| volume == room.bytes) {
                room.bytes = room.bytes.saturating_sub(bytes);
            }
        }
    }

    fn next(&self) -> Option<usize> {
        (0..self.0.len()).min_by_key(|at| self.0[*at].logs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rooms(list: &[(usize, u64)]) -> Rooms {
        Rooms::new(list.iter().map(|(logs, bytes)| Room { logs: *logs, bytes: *bytes }).collect())
    }

    #[test]
    fn replicas_go_where_there_are_fewest_logs() {
        let mut two = rooms(&[(2, 100), (1, 50)]);
        let mut found = Vec::new();
        for _ in 0..4 {
            found.push(two.next_bytes());
            two.put(10);
        }
        assert_eq!(found, [50, 100, 40, 90]);
        assert_eq!(rooms(&[]).next_bytes(), 0);
    }

    #[test]
    fn what_may_share_a_volume_has_its_room_once() {
        let mut three = rooms(&[(0, 100), (0, 100), (0, 70)]);
        three.put(60);
        assert_eq!(three, rooms(&[(1, 40), (0, 40), (0, 70)]));
        three.grow(None, 10);
        assert_eq!(three, rooms(&[(1, 30), (0, 30), (0, 60)]));
    }
}
