//! The requests of each check, and the responses that it expects.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::{Instant, sleep};

use super::{Check, Fault, Finding, Step};
use crate::bucket::{
    BucketError, ClaimError, Condition, ErrorKind, Version, get_if_exists, probe::retry, probe_as,
};

const SMALL: Bytes = Bytes::from_static(b"written by ottla remote check");
const LARGE_BYTES: u64 = 4 << 20;
const WRITERS: usize = 8;
/// A race counts only if the store has decided it. Any other is repeated.
const RACES: usize = 5;
const RACES_MAX: usize = 10;
/// Google Cloud Storage allows one write per second to an object. The throttled writers of a race all
/// wait equally long, so that they race again.
const THROTTLED_PAUSE: Duration = Duration::from_secs(1);
const THROTTLED_RETRIES: usize = 3;
const LATENCY_SAMPLES: usize = 9;
/// The default of `remote.fetch.max.wait.ms`.
const SLOW_READ: Duration = Duration::from_millis(500);

fn require(holds: bool, fault: &str) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::Wrong(format!("the store {fault}"))) }
}

impl Check {
    pub(super) async fn step(&self, step: Step) -> Finding {
        let (bucket, key) = (&*self.bucket, &self.key("rights"));
        let read = || retry(|| get_if_exists(bucket, key));
        let detail = match step {
            Step::List => self.listed().await.map(|_| "may list objects")?,
            Step::Missing => {
                require(read().await?.is_none(), "returns an object that does not exist")?;
                "reports a missing object as missing"
            }
            Step::Put => self.store(key, &SMALL).await.map(|_| "may write objects")?,
            Step::Get => {
                let is_equal = read().await?.is_some_and(|object| object.bytes == SMALL);
                require(is_equal, "does not return an object that it has stored")?;
                "may read objects"
            }
            Step::Delete => {
                retry(|| bucket.delete(key)).await?;
                // The checks above report a read that fails.
                require(!matches!(read().await, Ok(Some(_))), "returns a deleted object")?;
                "may delete objects"
            }
            Step::Conditions => self.conditions().await?,
            Step::CreateRace => return self.races("create").await,
            Step::ReplaceRace => return self.races("replace").await,
            Step::Ranges => return self.ranges().await,
            Step::Listing => self.listing().await?,
            Step::Checksums => self.checksums().await?,
            Step::Latency => return self.latency().await,
        };
        Ok(detail.to_owned())
    }

    fn key(&self, name: &str) -> String {
        format!("{}-{name}", self.scratch_prefix())
    }

    /// One write, which the cleanup knows of.
    async fn put(&self, key: &str, body: Bytes, when: Condition) -> Result<Version, BucketError> {
        let result = self.bucket.put(key, vec![body], when).await;
        let error = result.as_ref().err().map(|error| error.kind);
        self.is_in_doubt.fetch_or(error == Some(ErrorKind::Unknown), Ordering::Relaxed);
        if error != Some(ErrorKind::Denied) {
            self.written.lock().insert(key.to_owned());
        }
        result
    }

    async fn store(&self, key: &str, body: &Bytes) -> Result<Version, BucketError> {
        retry(|| self.put(key, body.clone(), Condition::Always)).await
    }

    /// The probe with which a node starts.
    async fn conditions(&self) -> Result<&'static str, Fault> {
        self.written.lock().insert(self.scratch_prefix());
        match probe_as(&*self.bucket, self.random).await {
            Ok(()) => Ok("enforces the conditions of writes"),
            Err(ClaimError::Store(error)) => Err(error.into()),
            Err(ClaimError::Unsuitable(fault)) => Err(Fault::Wrong(format!("the store {fault}"))),
            Err(error) => Err(Fault::Wrong(error.to_string())),
        }
    }

    async fn races(&self, action: &str) -> Finding {
        let (mut decided, mut undecided) = (0, None);
        for number in 0..RACES_MAX {
            let (key, mut when) = (self.key(&format!("{action}-{number}")), Condition::Absent);
            if action == "replace" {
                when = Condition::Matches(self.store(&key, &SMALL).await?);
            }
            match self.race(&key, &when).await? {
                None => decided += 1,
                error => undecided = error,
            }
            if decided == RACES {
                break;
            }
        }
        match undecided {
            Some(error) if decided == 0 => Err(error.into()),
            _ => Ok(format!("one of {WRITERS} writers won, in each of {decided} race(s)")),
        }
    }

    /// One writer of a race. It repeats only a write that had no effect, because a write in doubt
    /// could conflict with itself.
    async fn compete(
        &self,
        key: &str,
        body: Bytes,
        when: &Condition,
    ) -> Result<Version, BucketError> {
        for _ in 0..THROTTLED_RETRIES {
            match self.put(key, body.clone(), when.clone()).await {
                Err(error) if error.kind == ErrorKind::Unavailable => sleep(THROTTLED_PAUSE).await,
                result => return result,
            }
        }
        self.put(key, body, when.clone()).await
    }

    /// Returns the error that has left the race undecided, if any.
    async fn race(&self, key: &str, when: &Condition) -> Result<Option<BucketError>, Fault> {
        let body = |writer: usize| Bytes::from(format!("writer {writer}"));
        let writes = (0..WRITERS).map(|writer| self.compete(key, body(writer), when));
        let results = join_all(writes).await;
        let errors = || results.iter().filter_map(|result| result.as_ref().err());
        let winners = WRITERS - errors().count();
        let fault = format!("accepted {winners} of {WRITERS} concurrent writes with one condition");
        require(winners <= 1, &fault)?;
        if let Some(error) = errors().find(|error| error.kind == ErrorKind::Denied) {
            return Err(error.clone().into());
        }
        let stored = retry(|| get_if_exists(&*self.bucket, key)).await?.map(|object| object.bytes);
        let writer = (0..WRITERS).find(|writer| stored == Some(body(*writer)));
        let is_right = match writer.map(|writer| &results[writer]) {
            Some(Ok(_)) => true,
            Some(Err(error)) => winners == 0 && error.kind == ErrorKind::Unknown,
            None => winners == 0,
        };
        require(is_right, "does not have the write that won a race")?;
        let other = errors().find(|error| error.kind != ErrorKind::Conflict);
        require(writer.is_some() || other.is_some(), &fault)?;
        let is_decided = writer.is_some() && errors().any(|it| it.kind == ErrorKind::Conflict);
        Ok(other.filter(|_| !is_decided).cloned())
    }

    async fn ranges(&self) -> Finding {
        let (key, mut body) = (self.key("large"), vec![0; LARGE_BYTES as usize]);
        SmallRng::seed_from_u64(self.random).fill_bytes(&mut body);
        let body = Bytes::from(body);
        self.store(&key, &body).await?;
        let end = LARGE_BYTES;
        for range in [0..1, 12_345..end / 2, end - 100..end, 0..end] {
            let object = retry(|| self.bucket.get(&key, Some(range.clone()))).await?;
            let expected = body.slice(range.start as usize..range.end as usize);
            let fault = format!("returns wrong bytes or a wrong size for the range {range:?}");
            require(object.bytes == expected && object.size == end, &fault)?;
        }
        match retry(|| self.bucket.get(&key, Some(end..end + 1))).await {
            Err(error) if error.kind != ErrorKind::WrongSize => return Err(error.into()),
            result => require(result.is_err(), "returns bytes after the end of an object")?,
        }
        Ok(format!("returns exact ranges of an object of {} MiB", end >> 20))
    }

    async fn listing(&self) -> Result<&'static str, Fault> {
        let root = self.key("tree");
        let keys = ["a/1", "a/2", "b/c/3"].map(|name| format!("{root}/{name}"));
        for key in &keys {
            self.store(key, &SMALL).await?;
        }
        let mut names = retry(|| self.bucket.directories(&root)).await?;
        names.sort();
        require(names == ["a", "b"], "does not list the directories of new objects")?;
        retry(|| self.bucket.delete(&keys[0])).await?;
        let mut entries = retry(|| self.bucket.list(&root, keys.len())).await?;
        entries.sort();
        let listed = entries.iter().map(|entry| (&entry.key, entry.size));
        let expected = keys[1..].iter().map(|key| (key, SMALL.len() as u64));
        require(listed.eq(expected), "lists other objects or sizes than it has stored")?;
        Ok("lists writes and deletions immediately")
    }

    async fn checksums(&self) -> Result<&'static str, Fault> {
        let (scratch, key) = (self.key("features"), self.key("checksum"));
        self.written.lock().insert(scratch.clone());
        if !retry(|| self.bucket.features(&scratch)).await?.verifies_checksums {
            return Err(Fault::Warning(
                "the store does not confirm the checksums of uploads".to_owned(),
                "allow for one more download of each record, which nodes verify before they evict it",
            ));
        }
        self.store(&key, &SMALL).await?;
        let size = retry(|| self.bucket.verified_size(&key)).await?;
        require(size == Some(SMALL.len() as u64), "reports a wrong size or checksum of an object")?;
        Ok("verifies checksums, so eviction needs no download")
    }

    async fn latency(&self) -> Finding {
        let (mut writes, mut reads) = (Vec::new(), Vec::new());
        for number in 0..LATENCY_SAMPLES {
            let (key, started) = (self.key(&format!("latency-{number}")), Instant::now());
            self.store(&key, &SMALL).await?;
            let written = Instant::now();
            retry(|| self.bucket.get(&key, None)).await?;
            writes.push(written - started);
            reads.push(written.elapsed());
        }
        let [(put, put_max), (get, get_max)] = [writes, reads].map(|mut times| {
            times.sort();
            (times[LATENCY_SAMPLES / 2], times[LATENCY_SAMPLES - 1])
        });
        let detail = format!(
            "median and maximum: put {put:.1?} and {put_max:.1?}, get {get:.1?} and {get_max:.1?}"
        );
        if get > SLOW_READ {
            let next = "use a store that is closer to the nodes, or raise remote.fetch.max.wait.ms";
            return Err(Fault::Warning(detail, next));
        }
        Ok(detail)
    }
}
