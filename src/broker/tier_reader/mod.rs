//! Reads records from the bucket.
