"""Tests of the binaries that `--against COMMIT` builds and keeps. They compile a workspace of three tiny crates."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from .__main__ import resolve_commit
from .results import BenchmarkError

BUILDER = Path(__file__).parents[2] / "scripts/lib/commit_build.py"
MANIFEST = """[workspace]
members = ["src/log"]

[package]
name = "ottla"
edition = "2024"

[dependencies]
log.path = "src/log"
outside.path = "{outside}"
"""
PROFILE = '\n[profile.fast]\ninherits = "release"\nopt-level = 0\nincremental = true\n'
WORKSPACE_CRATES = ["log", "ottla"]


@unittest.skipUnless(shutil.which("cargo"), "needs cargo")
class Building(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.checkout, self.build = self.directory / "checkout", self.directory / "build"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("GIT_", "CARGO_"))}
        # Cargo turns incremental builds off if this is set.
        self.environment.pop("CI", None)
        self.environment["PYTHONPATH"] = str(BUILDER.parents[1])
        self.build.mkdir()
        for crate, name in (("../outside", "outside"), ("src/log", "log")):
            self.write(f"{crate}/Cargo.toml", f'[package]\nname = "{name}"\nedition = "2024"\n')
            self.write(f"{crate}/src/lib.rs", "")
        self.manifest = MANIFEST.format(outside=self.directory / "outside")
        self.write("Cargo.toml", self.manifest)
        self.write("src/main.rs", 'fn main() { print!("{}", log::WORD) }')
        self.run_in_checkout("cargo", "generate-lockfile", "--offline")
        self.run_in_checkout("git", "init")
        # This commit predates the profile.
        self.first = self.commit("first")
        self.write("Cargo.toml", self.manifest + PROFILE)
        self.second = self.commit("second")

    def write(self, name: str, text: str) -> None:
        path = Path(os.path.normpath(self.checkout / name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def run_in_checkout(self, *command: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            command, cwd=self.checkout, env=self.environment, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise BenchmarkError(done.stderr)
        return done

    def edit(self, word: str) -> None:
        self.write("src/log/src/lib.rs", f'pub const WORD: &str = "{word}";')

    def commit(self, word: str) -> str:
        self.edit(word)
        self.run_in_checkout("git", "add", ".")
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        self.run_in_checkout("git", *identity, "commit", "--no-verify", "-m", word)
        return self.run_in_checkout("git", "rev-parse", "HEAD").stdout.strip()

    def built(self, *commit: str) -> tuple[str, list[str]]:
        """What the binary prints, and the crates that were compiled for it."""
        places = map(str, (self.checkout, self.build, self.build / "target"))
        done = self.run_in_checkout(sys.executable, "-B", str(BUILDER), *places, "fast", *commit)
        compiled = sorted(line.split()[1] for line in done.stderr.splitlines() if line.split()[:1] == ["Compiling"])
        return self.run_in_checkout(done.stdout.strip()).stdout, compiled

    def forget_binaries(self) -> None:
        shutil.rmtree(self.build / "binaries")

    def test_a_commit_shares_only_the_dependencies_with_the_checkout(self) -> None:
        self.edit("edited")
        self.assertEqual(self.built(), ("edited", [*WORKSPACE_CRATES, "outside"]))
        incremental = self.build / "target/fast/incremental"
        sessions = set(incremental.glob("*/*"))
        self.assertEqual(self.built(self.first), ("first", WORKSPACE_CRATES))
        self.assertEqual(self.built(self.second), ("second", WORKSPACE_CRATES))
        self.assertEqual(self.built(self.first), ("first", []))
        self.assertLess(sessions, set(incremental.glob("*/*")))
        self.forget_binaries()
        self.assertEqual(self.built(), ("edited", []))

    def test_what_the_cache_has_built_is_not_compiled_again(self) -> None:
        self.assertEqual(self.built(self.second)[0], "second")
        self.forget_binaries()
        self.edit("third")
        self.assertEqual(self.built(self.second), ("second", []))
        self.assertEqual(self.built(), ("third", WORKSPACE_CRATES))
        self.write("docs/page.md", "written after the measurement")
        third = self.commit("third")
        self.edit("fourth")
        self.assertEqual(self.built(), ("fourth", WORKSPACE_CRATES))
        self.assertEqual(self.built(third), ("third", []))

    def test_other_compiler_settings_need_another_binary(self) -> None:
        self.built(self.first)
        self.write("Cargo.toml", self.manifest + PROFILE + "overflow-checks = true\n")
        self.assertIn("ottla", self.built(self.first)[1])
        self.environment["RUSTFLAGS"] = "--cfg other"
        self.assertIn("ottla", self.built(self.first)[1])

    def test_a_binary_with_an_untracked_input_is_not_kept(self) -> None:
        self.write("docs/word.md", "word")
        self.run_in_checkout("git", "add", "docs")
        self.write("src/log/src/lib.rs", 'pub const WORD: &str = include_str!("../../../docs/word.md");')
        with self.assertRaisesRegex(BenchmarkError, "compiled from docs/word.md"):
            self.built()
        self.assertFalse((self.build / "binaries").exists())

    def test_only_names_of_commits_resolve(self) -> None:
        found = [resolve_commit(self.checkout, name) for name in ("HEAD~1", "HEAD:Cargo.toml", "absent", "--all", "^HEAD")]
        self.assertEqual(found, [self.first, None, None, None, None])

    def test_a_table_after_the_profiles_is_not_lost(self) -> None:
        self.write("Cargo.toml", f"{self.manifest}{PROFILE}[features]\n")
        third = self.commit("third")
        self.write("Cargo.toml", self.manifest + PROFILE)
        with self.assertRaisesRegex(BenchmarkError, "not the last tables"):
            self.built(third)
