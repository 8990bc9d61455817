"""Builds the manual as a site. scripts/docs is the entry point."""
