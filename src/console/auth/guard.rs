//! Which of the console's requests are audited as changes.

/// The ends of POST routes that are not audited as changes. Previews, checks and reads change
/// nothing, and produced records are not audited on any listener.
const UNAUDITED: [&str; 8] = [
    "/config/validate",
    "/preview",
    "/plan",
    "/subjects/compatibility",
    "/records",
    "/records/resend",
    "/records/search",
    "/records/tail",
];

pub(super) fn is_administrative(action: &str) -> bool {
    !(action.starts_with("POST ") && UNAUDITED.iter().any(|end| action.ends_with(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_name_cannot_hide_a_change_from_the_audit_log() {
        assert!(is_administrative("DELETE /api/v1/topics/preview"));
        assert!(is_administrative("POST /api/v1/topics/preview/partitions"));
        assert!(!is_administrative("POST /api/v1/topics/orders/records"));
        assert!(!is_administrative("POST /api/v1/topics/orders/record-deletion/preview"));
        assert!(is_administrative("POST /api/v1/topics/orders/record-deletion"));
    }

    #[test]
    fn a_compatibility_check_is_not_a_change() {
        assert!(!is_administrative("POST /api/v1/subjects/compatibility"));
        assert!(is_administrative("PUT /api/v1/subjects/compatibility"));
    }
}
