"""Tests of the confidence intervals, on published values, simulated rounds and recorded runs."""

import itertools
import math
import random
import unittest
from pathlib import Path

from .builds import BuildReport, Comparison
from .intervals import Interval, rounds_to_resolve, student_t
from .results import load

# Files that `scripts/compare --output` wrote, without their paths, checkout and stages, and the verdict that each must have.
RECORDED = {
    # A development build against itself, on two cores that compilers and tests kept busy.
    "equal-busy.json": "no difference found",
    # A `fast` build against itself, and against itself under slowed.py, on two cores.
    "equal-quiet.json": "no difference found",
    "slowed.json": "new is slower",
}


def recorded(name: str) -> Comparison:
    (run,) = load(Path(__file__).parent / "samples" / name)
    (comparison,) = BuildReport(run).loads.values()
    return comparison


class Distribution(unittest.TestCase):
    def test_quantiles_match_the_published_table(self) -> None:
        table = {(0.95, 1): 12.71, (0.95, 3): 3.18, (0.95, 11): 2.20, (0.95, 200): 1.97, (0.998, 11): 4.02}
        self.assertEqual({arguments: round(student_t(*arguments), 2) for arguments in table}, table)

    def test_simulated_equal_builds_differ_in_one_run_of_twenty(self) -> None:
        generator = random.Random(0)
        for rounds in (4, 12):
            runs = ([math.exp(generator.gauss(0, 0.1)) for _ in range(rounds)] for _ in range(2000))
            share = sum(Interval.of(ratios).shows_difference for ratios in runs) / 2000
            self.assertAlmostEqual(share, 0.05, delta=0.015)

    def test_the_estimated_rounds_are_the_fewest_that_suffice(self) -> None:
        # The logarithms' deviation is 0.1. The margin is 0.0497 in 18 rounds and 0.0468 in 20; log(1.05) is 0.0488.
        self.assertEqual(rounds_to_resolve([math.exp(-0.1), 1, math.exp(0.1)]), 20)
        self.assertEqual(rounds_to_resolve([1, 1, 1]), 4)


class Recordings(unittest.TestCase):
    def test_each_recorded_run_has_its_verdict(self) -> None:
        for name, verdict in RECORDED.items():
            self.assertRegex(recorded(name).summary(), f"^{verdict}", name)

    def test_error_rates_in_the_recorded_noise_of_a_busy_machine(self) -> None:
        """Equal builds could have swapped places in any round. The slowdown is not recorded, but computed."""
        ratios = recorded("equal-busy.json").ratios("mib_per_s")
        swaps = itertools.product((1, -1), repeat=len(ratios))
        runs = [[ratio**sign for ratio, sign in zip(ratios, signs, strict=True)] for signs in swaps]
        equal, slowed = ([Interval.of([speed * ratio for ratio in run]) for run in runs] for speed in (1, 0.9))
        self.assertLess(sum(interval.shows_difference for interval in equal) / len(runs), 0.06)
        # In this much noise, 12 rounds are too few to detect it every time.
        self.assertGreater(sum(interval.high < 1 for interval in slowed) / len(runs), 0.5)
        self.assertFalse(any(interval.low > 1 for interval in slowed))
