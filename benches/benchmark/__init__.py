"""The benchmark behind scripts/compare. docs/benchmarks/methods.md describes its options and modules."""
