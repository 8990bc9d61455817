"""The benchmark behind scripts/compare. docs/testing.md describes its options and modules."""
