//! Each line arrives once and in order across rotations, or the task reports a problem.

use std::{os::unix::fs::FileExt, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;

impl Tail {
    fn rotated(&self, number: u32) -> PathBuf {
        self.files.path(&format!("allowed/app.log.{number}"))
    }

    /// Waits until the file system's clock has advanced, so that files differ in their times.
    fn tick(&self) {
        let now = || {
            fs::write(self.files.path("other/clock"), "x").unwrap();
            let time = fs::metadata(self.files.path("other/clock")).unwrap().modified().unwrap();
            fs::remove_file(self.files.path("other/clock")).unwrap();
            time
        };
        // More than a clock tick, because a change may have a finer time than a creation.
        let start = now();
        while now() < start + Duration::from_millis(11) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Rotates as logrotate does, with `copytruncate` or with `create`.
    fn rotate(&self, copies: bool) {
        let count = (1..).take_while(|number| self.rotated(*number).exists()).last().unwrap_or(0);
        for number in (1..=count).rev() {
            fs::rename(self.rotated(number), self.rotated(number + 1)).unwrap();
        }
        self.tick();
        match copies {
            true => fs::copy(&self.log, self.rotated(1)).map(drop),
            false => fs::rename(&self.log, self.rotated(1)),
        }
        .unwrap();
        fs::write(&self.log, "").unwrap();
    }

    /// Rotates as logrotate's `renamecopy` does.
    fn rotate_by_moving(&self) {
        self.rotate(false);
        let temporary = self.files.path("allowed/app.log.tmp");
        fs::rename(self.rotated(1), &temporary).unwrap();
        fs::copy(&temporary, self.rotated(1)).unwrap();
        fs::remove_file(temporary).unwrap();
    }

    /// A source that has read `one`.
    async fn started() -> Self {
        let mut tail = Self::new();
        append(&tail.log, b"one\n");
        assert_eq!(tail.read(1).await, "one");
        tail
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_file_is_followed_until_its_writer_has_moved_on() {
    let mut tail = Tail::started().await;
    tail.rotate(false);
    assert_eq!(tail.read(30).await, "");
    append(&tail.rotated(1), b"late\n");
    append(&tail.log, b"new\n");
    assert_eq!(tail.read(2).await, "late");
    append(&tail.rotated(1), b"unterminated");
    assert_eq!((tail.read(8).await, tail.problems()), ("unterminated|new".into(), String::new()));

    append(&tail.rotated(1), b"too late\n");
    tail.read(1).await;
    assert!(tail.problems().contains("grew after the task had left it"));
    tokio::time::advance(Duration::from_secs(3600)).await;
    assert!(tail.read(1).await.is_empty() && tail.problems().contains("grew after"));
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_never_reopens_is_a_problem() {
    let mut tail = Tail::started().await;
    tail.rotate(false);
    append(&tail.log, b"new\n");
    for _ in 0..80 {
        append(&tail.rotated(1), b"old\n");
        assert_eq!(tail.read(1).await, "old");
    }
    assert!(tail.problems().contains("the old file still grows"));
    assert_eq!((tail.read(8).await, tail.problems()), ("new".into(), String::new()));
}

#[tokio::test(start_paused = true)]
async fn unread_lines_are_found_after_rotations_while_running_or_stopped() {
    for (copies, stops) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut tail = Tail::started().await;
        if stops {
            tail.task = None;
        }
        for text in ["two\n", "between\n"] {
            append(&tail.log, text.as_bytes());
            tail.rotate(copies);
        }
        for unrelated in ["app-2.log", "app.log.pos", "app2.log.1"] {
            append(&tail.files.path("allowed").join(unrelated), b"unrelated\n");
        }
        append(&tail.log, b"first\nsecond\nthird\n");
        assert_eq!(tail.read(20).await, "two|between|first|second|third", "{copies} {stops}");
        assert_eq!(tail.problems(), "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_moved_by_copying_is_read_once() {
    for stops in [false, true] {
        let mut tail = Tail::started().await;
        if stops {
            tail.task = None;
        }
        for text in ["two\n", "between\n"] {
            append(&tail.log, text.as_bytes());
            tail.rotate_by_moving();
        }
        append(&tail.log, b"new\n");
        assert_eq!(tail.read(30).await, "two|between|new", "{stops}");
        // After a second rotation, the first copy could be a log that repeats the lines.
        assert_eq!(tail.problems().is_empty(), stops);

        tail.task = None;
        tail.read(1).await;
        tail.rotate_by_moving();
        append(&tail.log, b"last\n");
        assert_eq!((tail.read(30).await, tail.problems()), ("last".into(), String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_equals_the_start_of_a_deleted_one_is_read_or_reported() {
    for is_written_after_the_deletion in [true, false] {
        let mut tail = Tail::started().await;
        append(&tail.log, b"two\n");
        tail.rotate(false);
        let delete = || fs::remove_file(tail.rotated(1)).unwrap();
        if is_written_after_the_deletion {
            delete();
        }
        tail.tick();
        append(&tail.log, b"one\n");
        if !is_written_after_the_deletion {
            tail.tick();
            delete();
        }
        tail.rotate(false);
        append(&tail.log, b"new\n");
        let (lines, problems) = (tail.read(30).await, tail.problems());
        if is_written_after_the_deletion {
            assert_eq!((&*lines, &*problems), ("two|one|new", ""));
        } else {
            assert!(problems.contains("app.log.1' was skipped as a copy"), "{problems}");
            assert_eq!((&*lines, tail.report().skipped()["possible_copy"]), ("two|new", 1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_differs_only_in_its_middle_is_not_a_copy() {
    let text = |middle| format!("{0}\n{middle}\n{0}\n", "x".repeat(2000));
    let mut tail = Tail::new();
    append(&tail.log, text("a").as_bytes());
    tail.read(1).await;
    tail.rotate(false);
    append(&tail.log, text("b").as_bytes());
    tail.rotate(false);
    fs::remove_file(tail.rotated(2)).unwrap();
    append(&tail.log, b"new\n");
    assert_eq!(tail.read(30).await.replace('x', ""), "|b||new");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_gone_is_a_problem_and_the_new_one_is_read_whole() {
    for (copies, stops) in [(false, true), (true, false), (true, true)] {
        let mut tail = Tail::started().await;
        if stops {
            tail.task = None;
        }
        tail.rotate(copies);
        fs::remove_file(tail.rotated(1)).unwrap();
        append(&tail.log, b"first\nsecond\nthird\n");
        assert_eq!(tail.read(2).await, "first|second|third");
        assert!(tail.problems().contains("read up to position 4"), "{copies} {stops}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_file_with_the_same_header_is_not_taken_for_the_old_one() {
    let rotations: [fn(&Tail); 3] =
        [|it| it.rotate(false), |it| it.rotate(true), Tail::rotate_by_moving];
    for rotate in rotations {
        let mut tail = Tail::started().await;
        tail.task = None;
        append(&tail.log, b"old\n");
        rotate(&tail);
        append(&tail.log, b"one\nnew\n");
        assert_eq!((tail.read(10).await, tail.problems()), ("old|one|new".into(), String::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_with_the_same_start_and_another_history_is_a_problem() {
    let changes: [fn(&Tail); 2] = [|it| it.rotate(true), |it| fs::remove_file(&it.log).unwrap()];
    for change in changes {
        let mut tail = Tail::started().await;
        tail.task = None;
        tail.tick();
        change(&tail);
        append(&tail.log, b"one\nnew\n");
        assert_eq!(tail.read(1).await, "new");
        assert!(tail.problems().contains("starts like the file that was read up to position 4"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_moved_to_another_disk_resumes() {
    let mut tail = Tail::started().await;
    tail.task = None;
    fs::write(tail.files.path("other/copy"), "one\ntwo\n").unwrap();
    fs::rename(tail.files.path("other/copy"), &tail.log).unwrap();
    assert_eq!(tail.read(1).await, "two");
    assert!(tail.problems().contains("was replaced or copied"));
}

#[tokio::test(start_paused = true)]
async fn the_hole_that_a_writer_leaves_after_a_truncation_is_not_a_line() {
    let mut tail = Tail::started().await;
    tail.rotate(true);
    fs::File::options()
        .write(true)
        .open(&tail.log)
        .unwrap()
        .write_all_at(b"two\n", 700_000)
        .unwrap();
    assert_eq!(tail.read(10).await, "two");
}

#[tokio::test(start_paused = true)]
async fn a_link_that_points_to_the_next_file_is_followed() {
    let mut tail = Tail::new();
    for (name, text) in [("monday", "one"), ("tuesday", "two")] {
        append(&tail.files.path("allowed").join(name), format!("{text}\n").as_bytes());
        symlink(name, tail.files.path("allowed/link")).unwrap();
        fs::rename(tail.files.path("allowed/link"), &tail.log).unwrap();
        assert_eq!(tail.read(8).await, text);
    }
}

#[tokio::test(start_paused = true)]
async fn a_released_offset_resumes_if_a_line_starts_there() {
    let mut tail = Tail::new();
    append(&tail.log, b"first\nsecond\nthird\n");
    let all = "first|second|third";
    for (position, expected) in [(0, all), (6, "second|third"), (19, ""), (10, all), (99, all)] {
        tail.resume_at(position);
        assert_eq!(tail.read(1).await, expected);
        let problems = tail.problems();
        assert_eq!(problems.contains("was truncated or replaced"), [10, 99].contains(&position));
        assert_eq!(problems.contains("does not identify its file"), [6, 19].contains(&position));
        tail.task = None;
        assert_eq!((tail.read(1).await, tail.problems()), Default::default());
    }
}

/// Writes, rotates, polls and restarts at random. A restart may lose the last poll's commit.
async fn simulate(seed: u64) {
    let (mut random, mut tail) = (SmallRng::seed_from_u64(seed), Tail::started().await);
    let mut written = Vec::new();
    for _ in 0..50 {
        match random.random_range(0..12) {
            0 => tail.rotate(seed.is_multiple_of(2)),
            1 => tail.task = None,
            2 => {
                let (offsets, lines) = (tail.offsets.clone(), tail.lines.clone());
                tail.poll().await.unwrap();
                (tail.task, tail.offsets, tail.lines) = (None, offsets, lines);
            }
            3 => tokio::time::advance(Duration::from_secs(6)).await,
            4..8 => {
                let line = format!("{}{}", written.len(), "x".repeat(random.random_range(0..700)));
                append(&tail.log, format!("{line}\n").as_bytes());
                written.push(line);
            }
            _ => {
                tail.poll().await.unwrap();
                assert_eq!(tail.problems(), "", "seed {seed}");
            }
        }
    }
    for _ in 0..60 {
        tail.poll().await.unwrap();
        tokio::time::advance(Duration::from_secs(6)).await;
    }
    let numbers = |lines: &[String]| lines.join(" ").replace('x', "");
    assert_eq!(numbers(&tail.lines), numbers(&written), "seed {seed}");
    assert_eq!((&tail.lines, tail.problems()), (&written, String::new()), "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn each_line_arrives_once_and_in_order() {
    for seed in 0..10 {
        simulate(seed).await;
    }
}

mod long {
    #[tokio::test(start_paused = true)]
    #[ignore = "slow"]
    async fn each_line_arrives_once_and_in_order() {
        for seed in 10..400 {
            super::simulate(seed).await;
        }
    }
}
