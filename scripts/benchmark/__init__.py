"""The benchmark behind scripts/compare. docs/benchmark-methods.md describes its options and modules."""
