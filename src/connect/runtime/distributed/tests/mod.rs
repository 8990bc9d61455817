//! Examples for the assignor, the two topics' state machines and their stored form.

mod servers;
mod simulation;

use std::{collections::BTreeMap, time::Duration};

use ottla_connect_api::{RawConfig, RunState, Status, StoredConfig, TargetState, TaskId};

use super::{
    HerderError,
    assignor::{Plan, Round, Subscription, Tasks},
    codec::{DecodeError, Entry, pack, unpack},
    configs::{Command, Configs, Expect},
    state::State,
    statuses::{Key, Report, Subject},
};

const DELAY: Duration = Duration::from_secs(300);

fn id(connector: &str, task: u32) -> TaskId {
    TaskId { connector: connector.to_owned(), task }
}

fn tasks(counts: &[(&str, u32)]) -> Tasks {
    counts.iter().flat_map(|(name, count)| (0..*count).map(|task| id(name, task))).collect()
}

/// A rebalance in which each member claims its share of `previous`. A member `a2` is worker `a`.
fn assign(members: &[&str], tasks: &Tasks, previous: &Plan, age: Duration) -> Plan {
    let subscribe = |member: &&str| {
        let claimed = previous.shares.get(*member).map(|it| it.tasks.clone()).unwrap_or_default();
        let worker_id = member[..1].to_owned();
        ((*member).to_owned(), Subscription { worker_id, claimed, ..Subscription::default() })
    };
    let round = Round {
        generation: previous.generation + 1,
        leader: members[0],
        config_position: 0,
        members: &members.iter().map(subscribe).collect(),
        tasks,
        released: &Tasks::new(),
        previous: Some((previous, age)),
        delay: DELAY,
    };
    round.assign()
}

#[test]
fn a_task_is_revoked_in_one_rebalance_and_assigned_in_the_next() {
    let all = tasks(&[("x", 2), ("y", 2)]);
    let alone = assign(&["a"], &all, &Plan::default(), Duration::ZERO);
    let revoking = assign(&["a", "b"], &all, &alone, Duration::ZERO);
    assert!(revoking.shares["b"].tasks.is_empty() && revoking.covers(&all));
    assert_eq!(revoking.shares["a"].revoked, [id("x", 1), id("y", 1)].into());
    let settled = assign(&["a", "b"], &all, &revoking, Duration::ZERO);
    assert_eq!(settled.shares["b"].tasks, revoking.shares["a"].revoked);
    assert!(!settled.is_revoking());
}

#[test]
fn a_reservation_survives_rebalances_until_it_expires_or_a_worker_takes_it() {
    let all = tasks(&[("x", 6)]);
    let full = assign(&["a", "b", "c"], &all, &Plan::default(), Duration::ZERO);
    let waiting = assign(&["a"], &all, &full, DELAY);
    assert_eq!((waiting.expiry(), waiting.reserved().count()), (Some(DELAY), 4));
    let waiting = assign(&["a"], &all, &waiting, DELAY / 3);
    assert_eq!(waiting.expiry(), Some(DELAY * 2 / 3));
    assert_eq!(assign(&["a"], &all, &waiting, DELAY * 2 / 3).shares["a"].tasks, all);

    let returned = assign(&["a", "b2", "Z"], &all, &waiting, Duration::ZERO);
    assert_eq!(returned.shares["b2"].tasks, full.shares["b"].tasks);
    assert_eq!(returned.shares["Z"].tasks, full.shares["c"].tasks);
}

#[test]
fn the_plan_of_a_large_cluster_is_small() {
    let all = (0..2000).map(|n| id(&format!("orders-to-warehouse-{}", n / 4), n % 4)).collect();
    let plan = assign(&["a", "b", "c", "d", "e"], &all, &Plan::default(), Duration::ZERO);
    let packed = pack(&plan);
    assert!(packed.len() < 12_000, "{}", packed.len());
    assert_eq!(unpack(&packed), Ok(plan));
    assert_eq!(unpack::<Plan>(&packed[..100]), Err(DecodeError::Malformed));
}

fn run(configs: &mut Configs, command: &Command) -> Result<Vec<Entry>, HerderError> {
    let entries = configs.decide(command)?;
    entries.iter().for_each(|entry| configs.apply(configs.position, entry));
    Ok(entries)
}

fn put(value: &str, expect: Expect) -> Command {
    let properties = [("k".to_owned(), value.to_owned())].into();
    let config = StoredConfig { properties, ..StoredConfig::default() };
    Command::Put { name: "x".to_owned(), config, expect, initial: TargetState::Started }
}

/// Stores and fences `count` tasks of connector `x`.
fn start_tasks(configs: &mut Configs, count: u32) -> Vec<Entry> {
    let (name, stamp) = ("x".to_owned(), configs.connectors["x"].stamp);
    let keys = vec![RawConfig::new(); count as usize];
    let stored =
        run(configs, &Command::SetTasks { name: name.clone(), stamp, keys, signature: None })
            .unwrap();
    assert!(!configs.is_runnable("x"));
    let epoch = configs.connectors["x"].tasks.epoch;
    let fenced = run(configs, &Command::Fenced { name, epoch, producers: count }).unwrap();
    assert!(configs.is_runnable("x"));
    [stored, fenced].concat()
}

#[test]
fn signing_a_stored_task_set_restarts_no_task() {
    let mut configs = Configs::default();
    run(&mut configs, &put("v", Expect::Absent)).unwrap();
    start_tasks(&mut configs, 1);
    let unsigned = configs.connectors["x"].clone();
    let (stamp, keys, signature) = (unsigned.stamp, unsigned.tasks.keys.clone(), Some("s".into()));
    let command = Command::SetTasks { name: "x".to_owned(), stamp, keys, signature };
    let value = run(&mut configs, &command).unwrap().remove(0).value.unwrap();
    assert!(str::from_utf8(&value).unwrap().contains(r#""keys":[{}],"signature":"s","#));
    assert_eq!(configs.connectors["x"].task_stamp(0), unsigned.task_stamp(0));
    assert!(configs.is_runnable("x"));
}

#[test]
fn the_stored_form_is_stable() {
    let mut configs = Configs::default();
    run(&mut configs, &put("v", Expect::Absent)).unwrap();
    let text = |entry: Entry| {
        String::from_utf8([entry.key, " ".into(), entry.value.unwrap()].concat()).unwrap()
    };
    let mut entries = start_tasks(&mut configs, 1);
    entries.push(report("a", RunState::Running, 1));
    let expected = [
        r#"ottla:{"connector":"x"} {"version":1,"data":{"config":{"properties":{"k":"v"}},"revision":0,"stamp":0,"target":"STARTED","tasks":{"epoch":1,"revision":0,"keys":[{}],"restarts":{}}}}"#,
        r#"ottla:{"task-count":"x"} {"version":1,"data":{"epoch":1,"producers":1}}"#,
        r#"ottla:{"status":{"task":{"connector":"x","task":0}}} {"version":1,"data":{"status":{"state":"RUNNING","worker_id":"a"},"member":"a","stamp":1}}"#,
    ];
    assert_eq!(entries.into_iter().map(text).collect::<Vec<_>>(), expected);
}

#[test]
fn foreign_newer_and_malformed_records_are_recognized() {
    for (key, value, error) in [
        ("session-key", Some("{}"), DecodeError::Foreign),
        ("connector-x", None, DecodeError::Foreign),
        (r#"ottla:"future""#, Some(r#"{"version":2}"#), DecodeError::Newer(2)),
        (r#"ottla:{"connector":"x"}"#, Some(r#"{"version":1,"data":3}"#), DecodeError::Malformed),
    ] {
        let mut configs = Configs::default();
        configs.apply(7, &Entry { key: key.into(), value: value.map(Into::into) });
        assert_eq!(configs.unreadable, Some((7, error)));
    }
}

#[test]
fn writes_check_what_they_expect() {
    let (mut configs, name) = (Configs::default(), || "x".to_owned());
    let mut error = |command| run(&mut configs, &command).err();
    assert_eq!(error(put("1", Expect::Revision(0))), Some(HerderError::UnknownConnector(name())));
    assert_eq!(error(put("1", Expect::Absent)), None);
    assert_eq!(error(put("2", Expect::Absent)), Some(HerderError::AlreadyExists(name())));
    assert_eq!(error(put("2", Expect::Revision(0))), None);
    assert_eq!(error(put("3", Expect::Revision(0))), Some(HerderError::Conflict(name())));
    assert_eq!(error(put(&"v".repeat(1 << 20), Expect::Any)), Some(HerderError::TooLarge(name())));
    let restart = Command::Restart { name: name(), connector: false, tasks: vec![0] };
    assert_eq!(error(restart), Some(HerderError::UnknownTask(id("x", 0))));
    let stale =
        Command::SetTasks { name: name(), stamp: 0, keys: vec![RawConfig::new()], signature: None };
    assert_eq!(run(&mut configs, &stale), Ok(Vec::new()));
}

#[test]
fn an_equal_config_keeps_its_tasks_and_a_deleted_connector_keeps_its_task_count() {
    let mut configs = Configs::default();
    run(&mut configs, &put("1", Expect::Any)).unwrap();
    start_tasks(&mut configs, 3);
    run(&mut configs, &put("1", Expect::Any)).unwrap();
    assert!(configs.is_runnable("x"));
    run(&mut configs, &Command::Delete { name: "x".to_owned() }).unwrap();
    run(&mut configs, &put("1", Expect::Any)).unwrap();
    assert_eq!(configs.pending_fence("x"), Some(3));
}

fn report(member: &str, state: RunState, stamp: i64) -> Entry {
    let status = Status { state, worker_id: member.to_owned(), trace: None };
    let report = Report { status, member: member.to_owned(), stamp };
    Entry::new(&Key::Status(Subject::Task(id("x", 0))), &report)
}

/// The fixture of the stored format. Later releases must read it.
#[test]
fn a_stored_loss_is_read_and_outlasts_its_connector() {
    let key = r#"ottla:{"loss":{"connector":"x","id":"2c70e12b7a"}}"#;
    let value = r#"{"version":1,"data":{"task":1,"message":"a","latest":"b","has_copy":true,"revision":7,"is_dismissed":false}}"#;
    let (entry, mut state) =
        (Entry { key: key.into(), value: Some(value.into()) }, State::default());
    state.statuses.apply(&entry).unwrap();
    let mut loss = state.statuses.losses("x")[&ottla_connect_api::loss_id("key")].clone();
    let written = Entry::new(&entry.key::<Key>().unwrap(), &loss);
    let expected = value.replace(r#""has_copy":true,"revision":7,"#, "");
    assert_eq!(written, Entry { value: Some(expected.into()), ..entry.clone() });
    assert_eq!(
        (loss.task, loss.text().unwrap(), loss.dismiss()),
        (1, "a. Most recently: b.".into(), false)
    );
    assert_eq!(state.statuses.obsolete(&state.configs, &state.plan), []);
    state.statuses.apply(&Entry { value: None, ..entry }).unwrap();
    assert!(state.statuses.losses("x").is_empty());
}

#[test]
fn only_the_owners_report_is_shown_and_the_owner_repairs_the_topic() {
    let mut state = State { member: Some("b".to_owned()), ..State::default() };
    run(&mut state.configs, &put("1", Expect::Any)).unwrap();
    start_tasks(&mut state.configs, 1);
    state.plan = assign(&["b"], &tasks(&[("x", 1)]), &Plan::default(), Duration::ZERO);
    let shown = |state: &State| {
        let connector = &state.configs.connectors["x"];
        let status = state.statuses.task_status(&id("x", 0), connector, &state.plan);
        (status.state, status.worker_id)
    };
    let current = report("b", RunState::Running, 1);
    state.report(Subject::Task(id("x", 0)), current.value().unwrap().unwrap());
    state.statuses.apply(&current).unwrap();
    assert_eq!(state.unpublished().count(), 0);

    state.statuses.apply(&report("a", RunState::Failed, 1)).unwrap();
    assert_eq!(shown(&state), (RunState::Running, "b".to_owned()));
    assert_eq!(state.unpublished().map(|(_, entry)| entry).collect::<Vec<_>>(), [current]);

    let restart = Command::Restart { name: "x".to_owned(), connector: false, tasks: vec![0] };
    run(&mut state.configs, &restart).unwrap();
    assert_eq!(shown(&state).0, RunState::Restarting);
    state.plan.shares = BTreeMap::new();
    assert_eq!(shown(&state).0, RunState::Unassigned);
}

#[test]
fn the_stored_form_of_a_sinks_topic_is_stable() {
    let key = r#"ottla:{"input":{"connector":"x","topic":"t"}}"#;
    let value = concat!(
        r#"{"version":1,"data":{"stamp":"s","is_recreated":true,"is_deleted":false,"#,
        r#""leader_epoch":100}}"#
    );
    let entry = Entry { key: key.into(), value: Some(value.into()) };
    let mut statuses = super::statuses::Statuses::default();
    statuses.apply(&entry).unwrap();
    let obsolete = statuses.obsolete(&Configs::default(), &Plan::default());
    assert_eq!(Entry::new(&obsolete[0], &statuses.inputs("x")["t"]), entry);
}

/// The fixture of the stored format. Later releases must read it.
#[test]
fn a_stored_pin_is_approved_only_by_its_own_digest() {
    let key = r#"ottla:{"pin":{"connector":"x","table":"t"}}"#;
    let value = r#"{"version":1,"data":{"versions":[[1,{"approved":{"oid":7,"columns":[{"name":"a","number":1,"visible_chars":0,"stamp":5}]}}],[2,{"ended":"was dropped"}]],"last_serial":2,"partitions":[{"name":"p","oid":8,"link":9}],"proposal":{"after":2,"reason":"r","layout":null,"partitions":[]}}}"#;
    let entry = Entry { key: key.into(), value: Some(value.into()) };
    let mut statuses = super::statuses::Statuses::default();
    statuses.apply(&entry).unwrap();
    let mut pin = statuses.pins("x")["t"].clone();
    assert_eq!(Entry::new(&entry.key::<Key>().unwrap(), &pin), entry);
    assert_eq!(statuses.obsolete(&Configs::default(), &Plan::default()), []);

    let approval = Key::Approval { connector: "x".to_owned(), table: "t".to_owned() };
    statuses.apply(&Entry::new(&approval, &pin.digest())).unwrap();
    assert!(statuses.pins("x")["t"].is_approved);
    pin.last_serial += 1;
    statuses.apply(&Entry::new(&entry.key::<Key>().unwrap(), &pin)).unwrap();
    assert!(!statuses.pins("x")["t"].is_approved);
}
