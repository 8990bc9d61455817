"""Builds a small manual with mdBook. `scripts/test site` provides the tools."""

import os
import tempfile
import unittest
from pathlib import Path

from .build import build
from .links import Page
from .search import misses, search

FILES = {
    "README.md": "# Home\n\n[Index](docs/README.md)\n",
    "CHANGELOG.md": "# Changes\n\n## [0.1.0]\n",
    "docs/README.md": "# Index\n\n## First steps\n\n- [Guide](guide.md): a task\n  - [Changes](../CHANGELOG.md)\n",
    "docs/unlisted.md": "# Unlisted\n",
    "config/alerts.yml": "groups: []\n",
}


class SiteTest(unittest.TestCase):
    def build(self, guide, files=FILES):
        root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        for name, text in {**files, "docs/guide.md": f"# Guide\n\n{guide}\n"}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        self.site = root / "site"
        return build(root, Path(os.environ["MERMAID"]), self.site)

    def test_the_index_becomes_the_sidebar(self):
        self.assertEqual(self.build("[a](../CHANGELOG.md#010) [b](#guide) [c](https://example.com)"), [])
        pages = {"contents/first-steps.html", "docs/guide.html", "CHANGELOG.html"}
        self.assertLessEqual(pages, Page(self.site / "toc.html").links)

    def test_linked_files_and_directories_are_published(self):
        self.assertEqual(self.build("[a](../config/alerts.yml) [b](../config)"), [])
        links = {"../config/alerts.yml.txt", "../config/index.html"}
        self.assertLessEqual(links, Page(self.site / "docs/guide.html").links)
        self.assertEqual((self.site / "config/alerts.yml.txt").read_text(), "groups: []\n")

    def test_each_fault_of_a_page_is_reported(self):
        for guide, problem in [
            ("[a](unlisted.md)", "unlisted.html is not in the site"),
            ("![a](missing.png)", "missing.png is not in the site"),
            ("[a](../../config/alerts.yml)", "alerts.yml is not in the site"),
            ("[a](../README.md#missing)", "#missing names no heading"),
            ("![a](https://example.com/a.png)", "from another host"),
            ("Replace <topic> with a name.", "<topic>"),
        ]:
            with self.subTest(guide):
                self.assertIn(problem, "\n".join(self.build(guide)))

    def test_the_search_leaves_out_the_pages_for_contributors(self):
        sections = "\n## Internals\n\n- [Log](log.md)\n\n## Contribute\n\n- [Tests](../tests/README.md)\n"
        files = {**FILES, "docs/log.md": "# Log\n\nSegments\n", "tests/README.md": "# Tests\n\nSegments\n"}
        files["docs/README.md"] += sections
        self.assertEqual(self.build("Segments", files), [])
        self.assertEqual(search(self.site, ["segment", "tombstone"]), [["docs/guide.html"], []])

    def test_a_search_misses_if_its_page_is_not_among_the_first_results(self):
        files = {**FILES, "README.md": "# Home\n" + "\n## Segments\n\nSegments\n" * 3}
        self.assertEqual(self.build("Segments and tombstones", files), [])
        missed = misses(self.site, {"tombstones": "guide.md", "segments": "guide.md"})
        self.assertEqual([text.split()[0] for text in missed], ["'segments'"])

    def test_an_entry_without_a_page_is_reported(self):
        files = {**FILES, "docs/README.md": FILES["docs/README.md"] + "- [Gone](gone.md)\n"}
        self.assertIn("gone.md", "\n".join(self.build("", files)))
