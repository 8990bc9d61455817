//! Uploads records to the bucket, and evicts their local copies.
