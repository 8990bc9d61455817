#!/usr/bin/env -S python3 -B
"""Stands in for rustdoc in `cargo test --doc`, and runs it only if the library may have an example.

Rustdoc takes seconds to find that a large library has none. Selecting packages instead would change the
features of the dependencies. If in doubt, this runs rustdoc.
"""

import os
import re
import sys
from pathlib import Path

from dependency_file import compiled_sources

# Documentation that is not in line comments, and code that only rustdoc compiles.
OTHER_DOCUMENTATION = re.compile(r"\[\s*doc\s*=|cfg(_attr)?\s*\([^\]]*\bdoc(test)?\b|(^|\s)/\*[*!]\s", re.MULTILINE)
INCLUDED_PAGE = re.compile(r'^#!\[cfg_attr\(doc, doc = include_str!\("([^"]+)"\)\)\]$', re.MULTILINE)
OTHER_LANGUAGES = {" ```text", " ```sh", " ```mermaid"}
DOC_COMMENT = re.compile(r"//[/!](.*)")
INDENTED = re.compile(r" {4}| *\t")
INDENTED_IN_LIST_OR_QUOTE = re.compile(r"[\s>*+\-\d.)]*[>*+\-.)]( {4}|\t)")
# Indented code cannot interrupt a paragraph. This matches no heading, rule, table or HTML.
PARAGRAPH = re.compile(r"\s*([-*] )?[\w`(\[]")


def may_have_example(source: str) -> bool:
    in_text = in_paragraph = False
    for line in source.splitlines():
        comment = DOC_COMMENT.search(line)
        text = comment[1] if comment else ""
        is_fence = "```" in text or "~~~" in text
        if in_text:
            in_text = bool(comment) and not is_fence
        elif text.rstrip() in OTHER_LANGUAGES:
            in_text = True
        elif is_fence or INDENTED_IN_LIST_OR_QUOTE.match(text) or (INDENTED.match(text) and not in_paragraph):
            return True
        in_paragraph = not in_text and not is_fence and bool(PARAGRAPH.match(text))
    return bool(OTHER_DOCUMENTATION.search(source))


def with_pages(file: Path) -> str:
    """Returns a Rust file in which each design page that it includes is a doc comment."""

    def as_comment(included: re.Match[str]) -> str:
        page = (file.parent / included[1]).read_text("utf-8")
        return "".join(f"//! {line}\n" for line in page.splitlines())

    return INCLUDED_PAGE.sub(as_comment, file.read_text("utf-8"))


def library_may_have_example(arguments: list[str]) -> bool:
    """Cargo passes the compiled library as `NAME=DIRECTORY/libNAME-HASH.rlib`."""
    try:
        name = arguments[arguments.index("--crate-name") + 1]
        (library,) = (Path(word.partition("=")[2]) for word in arguments if word.startswith(f"{name}="))
        files = compiled_sources(library.with_name(library.name.removeprefix("lib")).with_suffix(".d"))
        return not files or any(may_have_example(with_pages(file)) for file in files)
    except (OSError, ValueError):
        return True


if __name__ == "__main__" and library_may_have_example(sys.argv[1:]):
    os.execvp("rustdoc", ["rustdoc", *sys.argv[1:]])
