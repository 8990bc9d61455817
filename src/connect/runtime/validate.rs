//! Validates a submitted connector config: first offline, then against the external system.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt as _;
use ottla_connect_api::{Catalog, Environment, Problem};
use tokio::time::timeout;

use crate::{
    security::Submission,
    task::{self, Checked},
};

/// How long a connector may take to check its external system.
const TIMEOUT: Duration = Duration::from_secs(30);

/// No message in the result contains a secret or a resolved reference.
pub(crate) async fn validate(
    catalog: &Catalog,
    environment: &Environment,
    exactly_once: bool,
    submission: &Submission,
) -> Checked {
    let mut checked = task::check(catalog, environment, exactly_once, &submission.resolved);
    let validation = &mut checked.validation;
    // Errors about a reference or a mask as a literal would mislead, and neither may be sent.
    validation.errors.retain(|error| submission.errors.iter().all(|own| own.key != error.key));
    if submission.errors.is_empty()
        && let (Some(kind), Some(config)) = (&checked.kind, &checked.config)
    {
        let online = async { kind.connector().validate(config, environment).await };
        let failed = |message: &str| vec![Problem::new("connector.class", message)];
        validation.errors.extend(match timeout(TIMEOUT, AssertUnwindSafe(online).catch_unwind()).await {
            Ok(Ok(found)) => {
                validation.warnings.extend(found.warnings);
                found.errors
            }
            Ok(Err(_)) => failed("the connector's validation panicked; please report it as a bug"),
            Err(_) => failed(
                "the connector's validation timed out after 30 s; check that the worker can reach \
                 the hosts in the config",
            ),
        });
    }
    for problem in validation.errors.iter_mut().chain(&mut validation.warnings) {
        problem.message = submission.redactor.apply(&problem.message);
    }
    validation.errors.extend(submission.errors.iter().cloned());
    validation.errors.extend(submission.unstorable.iter().cloned());
    checked
}
