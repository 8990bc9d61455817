"""Tests check.py with the installed rustdoc, on a crate `top` that depends on a crate `base`."""

import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from check import UNDOCUMENTED, UNKNOWN_FORMAT, UNLISTED

HERE = Path(__file__).resolve().parent
# A line of source, a part of it, an incompatible replacement, and the path that must be reported.
BREAKS = [
    ("pub fn removed() {}", "pub ", "", "top::removed"),
    ("#[doc(hidden)] pub fn hidden() {}", "pub ", "pub(crate) ", "top::hidden"),
    ("pub fn argument(_: u8) {}", "u8", "u16", "top::argument"),
    ("pub fn bound<T: Clone>(_: T) {}", "Clone", "Copy", "top::bound"),
    ("pub const fn constant() {}", "const ", "", "top::constant"),
    ("pub struct Grown { pub a: u8 }", "u8", "u8, pub b: u8", "top::Grown"),
    ("pub struct Closed { pub a: u8 }", "u8", "u8, b: u8", "top::Closed"),
    ("pub struct Tuple(pub u8);", "u8", "u8, u8", "top::Tuple"),
    ("pub struct Field { pub a: u8, b: u8 }", "a: u8", "a: i8", "top::Field.a"),
    ("pub struct Marked;", "pub", "#[non_exhaustive] pub", "top::Marked"),
    ("pub enum Choice { A }", "A", "A, B", "top::Choice"),
    ("pub enum Payload { A { a: u8 } }", "u8", "u8, b: u8", "top::Payload::A"),
    ("#[non_exhaustive] pub enum Shrunk { A, B }", ", B", "", "top::Shrunk::B"),
    ("pub trait Required {}", "{}", "{ fn a(&self); }", "top::Required"),
    ("pub trait Object {}", "{}", "{ fn a<T>(&self) {} }", "top::Object"),
    ("#[derive(Clone)] pub struct Derived;", "Clone", "Debug", "top::Derived"),
    ("pub struct Sent(u8);", "u8", "std::rc::Rc<u8>", "top::Sent"),
    ("pub struct Id; impl From<Id> for u8 { fn from(_: Id) -> u8 { 0 } }", "u8", "i8", "top::Id"),
    ("pub struct Of<T>(T); impl<T> Of<T> { pub fn a(&self) {} }", "&", "&mut ", "top::Of::a"),
    ("mod m { pub struct S { pub a: u8, b: u8 } } pub fn s(_: m::S) {}", "pub a", "a", "unexported::S.a"),
    ("#[macro_export] macro_rules! call { () => {} }", "#[macro_export]", "", "top::call"),
    ("pub use std::fmt::Error;", "fmt", "io", "top::Error"),
]
# The same for compatible replacements.
ADDITIONS = [
    ("#[doc(hidden)] fn hidden() {}", "fn", "pub fn", "top::hidden"),
    ("pub struct Opaque { a: u8 }", "u8", "u8, pub b: u8, c: u8", "top::Opaque.b"),
    ("#[non_exhaustive] pub enum Open { A }", "A", "A, B", "top::Open::B"),
    ("pub trait Provided {}", "{}", "{ fn a(&self) {} }", "top::Provided::a"),
    ("mod m { pub struct S; } pub fn s(_: m::S) {}", "mod", "pub mod", "top::m::S"),
    ("mod n { pub struct N; } pub fn n(_: n::N) {} enum N { A }", "enum", "pub enum", "top::N::A"),
    ("pub trait Relaxed { fn a(&self); }", ";", " {}", "top::Relaxed"),
]
# Released source, and additions to it, each with its path and the text that documents it.
RELEASED = "pub struct Old { a: u8 } pub mod old { pub fn kept() {} }"
NEW_ITEMS = [
    ("pub fn visible() {}", "top::visible", "top::visible"),
    ("#[doc(hidden)] pub fn hidden() {}", "top::hidden", "top::hidden"),
    ("#[doc(hidden)] pub mod inner { pub const A: u8 = 0; }", "top::inner", "top::inner::A"),
    ("impl Old { #[doc(hidden)] pub fn method() {} }", "top::Old::method", "top::Old has Old::method"),
    ("impl Default for Old { fn default() -> Old { Old { a: 0 } } }", "top::Old", "top::Old has impl Default"),
    ("#[derive(Clone)] pub struct Id(pub u8);", "top::Id", "top::Id"),
    ("pub enum Kind { A { b: u8 } }", "top::Kind::A.b", "top::Kind has Kind::A.b"),
    ("pub use old::kept as alias;", "top::alias", "top::alias"),
    ("pub use base::shared;", "top::shared", "top::shared"),
    ("pub use std::fmt::Error;", "top::Error", "top::Error"),
    ("#[macro_export] macro_rules! call { () => {} }", "top::call", "top::call"),
]


class CheckTest(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def document(self, top: str, base: str = "") -> None:
        rustdoc = [HERE / "rustdoc.sh", "--document-private-items", "-o", self.dir]
        library = self.dir / "libbase.rmeta"
        for name, source, command in [
            ("base", base, ["rustc", "--emit=metadata", "-o", library]),
            ("base", base, rustdoc),
            ("top", top, [*rustdoc, f"--extern=base={library}"]),
        ]:
            options = ["--crate-name", name, "--crate-type=lib", "--edition=2024", "-Awarnings", "-"]
            subprocess.run([*command, *options], input=source, text=True, check=True)

    def write_page(self, name: str, text: str) -> None:
        page = self.dir / "docs" / name
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(text)

    def check(self, status: int, *mode: str, internal: str = "base") -> str:
        packages = [
            {"targets": [{"name": name, "kind": ["lib"]}], "metadata": {"ottla": {"internal": name == internal}}}
            for name in ("base", "top")
        ]
        command = [sys.executable, "-B", HERE / "check.py", self.dir, self.dir, self.dir / "docs", *mode]
        metadata = json.dumps({"packages": packages})
        result = subprocess.run(command, input=metadata, text=True, capture_output=True, check=False)
        self.assertEqual((result.returncode, result.stderr), (status, ""), result.stdout)
        return result.stdout

    def release_and_change(self, cases: list[tuple[str, str, str, str]]) -> None:
        self.document("\n".join(line for line, *_ in cases))
        self.check(0, "--release")
        self.check(0)
        self.document("\n".join(line.replace(old, new) for line, old, new, _ in cases))

    def test_breaking_changes_fail_and_cannot_be_listed(self) -> None:
        self.release_and_change(BREAKS)
        self.check(1, "--add")
        self.check(1, "--release")
        lost = self.check(1).partition("Released:")[2].partition("Now:")[0]
        for *_, path in BREAKS:
            self.assertIn(f"\n{path}: ", lost)

    def test_additions_fail_until_they_are_listed(self) -> None:
        self.release_and_change(ADDITIONS)
        self.write_page("rust.md", " ".join(path for *_, path in ADDITIONS))
        report = self.check(1)
        self.assertIn(UNLISTED, report)
        for *_, path in ADDITIONS:
            self.assertIn(f"\n{path}: ", report)
        self.check(0, "--add")
        self.check(0)
        self.document("\n".join(line for line, *_ in ADDITIONS))
        self.assertIn("no longer apply", self.check(1))

    def release_and_add(self, source: str, base: str = "") -> None:
        self.document(RELEASED)
        self.check(0, "--release")
        self.document(f"{RELEASED} {source}", base)

    def test_each_new_item_is_rejected_until_the_manual_documents_it(self) -> None:
        self.release_and_add(" ".join(source for source, *_ in NEW_ITEMS), "pub fn shared() {}")
        for mode in ([], ["--add"], ["--release"]):
            self.assertIn(UNDOCUMENTED, self.check(1, *mode))
        for index, (_, path, text) in enumerate(NEW_ITEMS):
            self.assertIn(f"\n{path}: ", self.check(1, "--add"))
            self.write_page(f"applications/{index}.md", text)
        self.check(0, "--add")
        self.check(0)
        # The list does not replace the manual.
        self.write_page("applications/0.md", "")
        self.assertIn(f"{UNDOCUMENTED}\n\ntop::visible: fn()\n", self.check(1))

    def test_only_a_full_name_on_a_page_for_users_documents_an_item(self) -> None:
        self.release_and_add("pub fn new() {} impl Old { pub fn method() {} }")
        for name in ("internals/log.md", "contributing.md", "contributing/features.md", "testing/steps.md"):
            self.write_page(name, "top::new top::Old::method")
        self.write_page("rust.md", "new top::newer laptop::new <!-- top::new --> top::Old method")
        self.write_page("other.md", "other::Old::method")
        self.assertIn("\n\ntop::Old::method: fn()\ntop::new: fn()\n", self.check(1, "--add"))

    def test_an_internal_crate_may_grow_unless_a_signature_reveals_its_item(self) -> None:
        self.release_and_add("fn private(_: base::Shared) {}", "pub struct Shared;")
        self.check(0)
        self.assertIn("\nbase::Shared: ", self.check(1, "--add", internal=""))
        self.document(f"{RELEASED} pub fn reveal(_: base::Shared) {{}}", "pub struct Shared;")
        self.write_page("rust.md", "top::reveal base::Shared")
        self.assertIn("\n\nunexported::Shared: ", self.check(1, "--add"))

    def test_one_path_documents_all_paths_of_a_new_item(self) -> None:
        self.release_and_add("pub use base::shared;", "pub mod shared { pub struct New { pub a: u8 } }")
        self.write_page("rust.md", "top::shared::New has New.a")
        self.check(0, "--add", internal="")

    def test_items_can_move_to_another_crate(self) -> None:
        items = "#[derive(Clone)] pub struct Old; impl Old { pub fn new(_: &Old) {} } pub trait T {}"
        users = "pub fn take(_: a::Old) {} pub struct Stays; impl a::T for Stays {}"
        self.document(f"pub mod a {{ {items} }} pub mod b {{ pub fn f(_: crate::a::Old) {{}} }} {users}")
        self.check(0, "--release")
        top = f"pub mod a {{ pub use base::{{New as Old, T}}; }} pub use base::b; {users}"
        base = f"mod m {{ {items.replace('Old', 'New')} }} pub use m::*; pub mod b {{ pub fn f(_: crate::New) {{}} }}"
        self.document(top, base)
        self.check(0)
        self.assertIn("base::New: use top::a::Old", self.check(1, internal=""))
        self.write_page("rust.md", "base::New base::T base::b::f")
        self.check(0, "--add", internal="")
        self.document(top, base.replace("pub fn new", "fn new"))
        self.assertIn("Released:\ntop::a::Old::new: ", self.check(1, internal=""))

    def test_an_unknown_format_is_reported(self) -> None:
        for name in ("base", "top"):
            (self.dir / f"{name}.json").write_text('{"format_version": 9999}')
        self.assertIn("cannot read JSON format 9999", self.check(UNKNOWN_FORMAT))


if __name__ == "__main__":
    unittest.main()
