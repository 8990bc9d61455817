//! The windows over which quotas are measured.

use crate::config::definition::definitions;

definitions! {
    DEFINITIONS:
    "controller.quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples retained for controller mutation quotas";
    "controller.quota.window.size.seconds": Int = Some("1"), at_least(1), Low, ReadOnly,
        "Duration of each sample for controller mutation quotas";
    "quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples in the window of client quotas",
        differs "a token bucket enforces the quota, and allows a burst of a tenth of the window";
    "quota.window.size.seconds": Int = Some("1"), at_least(1), Low, ReadOnly,
        "Duration of each sample for client quotas";
}
