//! Backups of the cluster's metadata in the bucket.
