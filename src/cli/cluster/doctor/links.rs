//! The check of cluster links.

use ottla_core::link::admin::Problem;

use super::{
    diagnosis::{Check, Diagnosis, Fault},
    facts::Facts,
};

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    for link in out.require(Check::Links, "cluster", &facts.links).into_iter().flatten() {
        let (name, stopped) = (&link.spec.name, link.stopped_partitions);
        let object = format!("link {name}");
        let next = format!("run 'ottla link describe {name} --partitions' for details");
        let (source, others): (Vec<&Problem>, Vec<_>) =
            link.problems.iter().partition(|problem| problem.subject == "source");
        if let Some(problem) = source.first() {
            out.report(Fault::LinkSourceUnusable, &object, &problem.message, &next);
        }
        if stopped > 0 {
            let cause = format!("{stopped} partition(s) have stopped copying from the source");
            out.report(Fault::LinkPartitionsStopped, &object, cause, &next);
        }
        if let Some(Problem { subject, message }) = others.first() {
            let cause = format!("{} problem(s), such as {subject}: {message}", others.len());
            out.report(Fault::LinkIncomplete, &object, cause, &next);
        }
    }
}
