//! Exports a history as EDN, in the form that `jepsen.tests.kafka` checks.
//!
//! Each line is one invocation or completion. Keys are partition numbers, and values are record
//! numbers. Operations that Jepsen's checker does not know, such as topic changes, are omitted.
//!
//! A Jepsen process runs one operation at a time and is retired by an unknown outcome, so one
//! client maps to several processes. A failed transaction that polled also retires its process,
//! because Jepsen ignores its polls and would report the next one as a skip.

use std::{collections::BTreeMap, io};

use super::{Number, Op, OpId, Outcome, Partition, Process, TransactionOutcome, What};

/// One operation in Jepsen's terms.
struct Call {
    client: Process,
    began_us: u64,
    ended_us: u64,
    function: &'static str,
    invoked: Vec<String>,
    completed: Vec<String>,
    /// `ok`, `fail` or `info`.
    outcome: &'static str,
}

impl Call {
    fn new(op: &Op, function: &'static str, outcome: &'static str) -> Self {
        Self {
            client: op.process,
            began_us: op.began_us,
            ended_us: op.ended_us.unwrap_or(op.began_us),
            function,
            invoked: Vec::new(),
            completed: Vec::new(),
            outcome,
        }
    }

    fn send(&mut self, partition: Partition, number: Number, offset: Option<i64>) {
        let offset = offset.filter(|it| *it >= 0).map_or("nil".to_owned(), |it| it.to_string());
        self.invoked.push(format!("[:send {partition} {number}]"));
        self.completed.push(format!("[:send {partition} [{offset} {number}]]"));
    }

    fn poll(&mut self, partition: Partition, records: &[(i64, Number)]) {
        let records = records.iter().map(|(offset, number)| format!("[{offset} {number}]"));
        let records = records.collect::<Vec<_>>().join(" ");
        self.invoked.push("[:poll]".to_owned());
        self.completed.push(format!("[:poll {{{partition} [{records}]}}]"));
    }

    fn retires_process(&self) -> bool {
        self.outcome == "info" || (self.outcome == "fail" && self.function == "txn")
    }
}

/// Writes `ops` as a Jepsen history, one map per line.
///
/// # Errors
/// If `out` fails.
pub fn write_edn(mut out: impl io::Write, ops: &[Op]) -> io::Result<()> {
    let mut calls = calls(ops);
    calls.sort_by_key(|call| call.began_us);
    // Each client's processes that are not retired, with the end of their last operation.
    let mut processes: BTreeMap<Process, Vec<(usize, u64)>> = BTreeMap::new();
    let mut next_process = 0;
    let mut events = Vec::new();
    for call in &calls {
        let own = processes.entry(call.client).or_default();
        let idle = own.iter().position(|(_, until_us)| *until_us <= call.began_us);
        let at = idle.unwrap_or_else(|| {
            own.push((next_process, 0));
            next_process += 1;
            own.len() - 1
        });
        let process = own[at].0;
        own[at].1 = call.ended_us;
        if call.retires_process() {
            own.remove(at);
        }
        events.push((call.began_us, "invoke", process, call.function, &call.invoked));
        events.push((call.ended_us, call.outcome, process, call.function, &call.completed));
    }
    // The sort is stable, so each process still alternates if times are equal.
    events.sort_by_key(|(at_us, ..)| *at_us);
    for (index, (at_us, kind, process, function, value)) in events.into_iter().enumerate() {
        let (time_ns, value) = (u128::from(at_us) * 1_000, value.join(" "));
        writeln!(
            out,
            "{{:index {index}, :time {time_ns}, :type :{kind}, :process {process}, \
             :f :{function}, :value [{value}]}}"
        )?;
    }
    out.flush()
}

fn calls(ops: &[Op]) -> Vec<Call> {
    let mut polls: BTreeMap<OpId, Vec<_>> = BTreeMap::new();
    for op in ops {
        if let What::ReadCommitted(read) = &op.what
            && let Some(transaction) = read.transaction
        {
            polls.entry(transaction).or_default().push(read);
        }
    }
    let poll = |op, partition, records| {
        let mut call = Call::new(op, "poll", "ok");
        call.poll(partition, records);
        call
    };
    // A subscription tells the checker that the consumer's position may jump.
    let subscribe = |op, partitions: &[Partition]| {
        let keys: Vec<_> = partitions.iter().map(ToString::to_string).collect();
        Call { invoked: keys.clone(), completed: keys, ..Call::new(op, "subscribe", "ok") }
    };
    let calls = ops.iter().enumerate().filter_map(|(id, op)| match &op.what {
        What::Send { partition, number, outcome, .. } => {
            let (outcome, offset) = match outcome {
                Outcome::Acknowledged(offset) => ("ok", Some(*offset)),
                Outcome::NotWritten(_) => ("fail", None),
                Outcome::Unknown | Outcome::GivenUp(_) | Outcome::Doubtful => ("info", None),
            };
            let mut call = Call::new(op, "send", outcome);
            call.send(*partition, *number, offset);
            Some(call)
        }
        What::Transaction(transaction) => {
            let polls = polls.remove(&id).unwrap_or_default();
            let outcome = match transaction.outcome {
                TransactionOutcome::Committed => "ok",
                TransactionOutcome::Aborted => "fail",
                TransactionOutcome::Unknown => "info",
            };
            let mut call = Call::new(op, if polls.is_empty() { "send" } else { "txn" }, outcome);
            polls.iter().for_each(|read| call.poll(read.partition, &read.records));
            transaction.sends.iter().for_each(|it| call.send(it.partition, it.number, it.offset));
            Some(call)
        }
        What::Poll { partition, records, .. } if !records.is_empty() => {
            Some(poll(op, *partition, records))
        }
        What::ReadCommitted(read) if read.transaction.is_none() && read.queue.is_none() => {
            Some(poll(op, read.partition, &read.records))
        }
        What::Assigned { partitions } => Some(subscribe(op, partitions)),
        What::Owned(owned) => Some(subscribe(op, &owned.partitions)),
        _ => None,
    });
    calls.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{CommittedRead, History, Reading};

    fn lines(history: &History) -> Vec<String> {
        let mut out = Vec::new();
        write_edn(&mut out, history.ops()).unwrap();
        String::from_utf8(out).unwrap().lines().map(str::to_owned).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_transaction_is_one_operation_and_an_unknown_outcome_retires_its_process() {
        let mut history = History::default();
        for error in [None, Some("timed out".to_owned()), None] {
            let op = history.begin_transaction(7, "a");
            history.send_in(op, 1, None);
            if op == 0 {
                history.transaction(op).sends[0].offset = Some(4);
                let (reading, records) = (Reading::Along, vec![(2, 8), (3, 9)]);
                let read = CommittedRead {
                    transaction: Some(op),
                    ..CommittedRead::new(reading, 0, records)
                };
                history.did(7, What::ReadCommitted(read));
            }
            if op < 3 {
                history.committing(op);
            }
            history.end_transaction(op, error);
        }
        let expected = [
            ":invoke, :process 0, :f :txn, :value [[:poll] [:send 1 0]]",
            ":ok, :process 0, :f :txn, :value [[:poll {0 [[2 8] [3 9]]}] [:send 1 [4 0]]]",
            ":invoke, :process 0, :f :send, :value [[:send 1 1]]",
            ":info, :process 0, :f :send, :value [[:send 1 [nil 1]]]",
            ":invoke, :process 1, :f :send, :value [[:send 1 2]]",
            ":fail, :process 1, :f :send, :value [[:send 1 [nil 2]]]",
        ];
        let expected = expected.iter().enumerate();
        let expected =
            expected.map(|(index, it)| format!("{{:index {index}, :time 0, :type {it}}}"));
        assert_eq!(lines(&history), expected.collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_sends_of_one_producer_use_separate_processes() {
        let mut history = History::default();
        let sends = [history.send(1, 0).0, history.send(1, 0).0];
        tokio::time::advance(std::time::Duration::from_millis(1)).await;
        sends.into_iter().for_each(|op| history.sent(op, Outcome::Acknowledged(op as i64)));
        let lines = lines(&history);
        assert!(lines[1].contains(":type :invoke, :process 1,"), "{lines:#?}");
        assert!(lines[2].contains(":time 1000000, :type :ok, :process 0,"), "{lines:#?}");
    }
}
