//! Consumer groups at the limit of their budget.

use super::*;

#[test]
fn a_member_keeps_its_partitions_when_its_group_cannot_grow() {
    let mut sim = Sim::consumers(|_| {});
    let (epoch, _) = sim.step(joining("a", "t"));
    sim.limit(Kind::Groups, 0);
    assert_eq!(sim.rejected(joining("b", "t")), ResponseError::PolicyViolation);
    let message = sim.beat(joining("b", "t")).error_message.unwrap();
    assert!(message.contains("ottla.budget.groups.bytes"), "{message:?}");
    let pattern = beat("a", epoch).with_subscribed_topic_regex(Some(s(&"x".repeat(4_000))));
    assert_eq!(sim.rejected(pattern), ResponseError::PolicyViolation);

    sim.grow('t', 1_000);
    assert_eq!(sim.step(beat("a", epoch)), (epoch, None));
    sim.limit(Kind::Groups, 1 << 20);
    assert_eq!(sim.step(beat("a", epoch)).1, Some(of('t', 0..1_004)));

    let used = sim.used(Kind::Groups);
    sim.restart();
    assert_eq!(sim.used(Kind::Groups), used);
    sim.step(beat("a", -1));
    sim.ask(Request::Delete { groups: vec![s(GROUP).into()] });
    assert_eq!(sim.used(Kind::Groups), 0);
}
