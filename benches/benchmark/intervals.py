"""The confidence interval of a ratio between two builds.

A round's clusters have a bias of their own, from their leaders, memory layout and files, which no number of bursts
averages out. So each round counts as one observation (Kalibera and Jones, "Rigorous Benchmarking in Reasonable Time",
2013). The interval is Student's for paired samples, on the logarithms of the rounds' ratios. It assumes that the number
of rounds was fixed in advance: stopping as soon as it excludes 1 would find differences that do not exist.
"""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache

CONFIDENCE = 0.95
# With fewer, an interval says more about the assumed normal distribution than about the data.
MIN_ROUNDS = 4
# The change that a comparison should be able to rule out.
RESOLUTION = 0.05
INTEGRATION_STEPS = 400


@cache
def student_t(confidence: float, freedom: int) -> float:
    """The t for which Student's distribution has `confidence` between -t and t."""
    # With t = sqrt(freedom) * tan(angle), the density is a power of the cosine on a finite range.
    scale = 2 * math.exp(math.lgamma((freedom + 1) / 2) - math.lgamma(freedom / 2)) / math.sqrt(math.pi)
    low, high = 0.0, math.pi / 2
    while high - low > 1e-9:
        angle = (low + high) / 2
        step = angle / INTEGRATION_STEPS
        area = step * sum(math.cos((index + 0.5) * step) ** (freedom - 1) for index in range(INTEGRATION_STEPS))
        low, high = (angle, high) if scale * area < confidence else (low, angle)
    return math.sqrt(freedom) * math.tan(low)


@dataclass(frozen=True)
class Interval:
    ratio: float
    low: float
    high: float

    @staticmethod
    def of(ratios: Sequence[float], confidence: float = CONFIDENCE) -> Interval:
        """Takes one positive ratio for each of at least two rounds."""
        logarithms = [math.log(ratio) for ratio in ratios]
        mean = statistics.fmean(logarithms)
        margin = student_t(confidence, len(ratios) - 1) * statistics.stdev(logarithms) / math.sqrt(len(ratios))
        return Interval(math.exp(mean), math.exp(mean - margin), math.exp(mean + margin))

    @property
    def shows_difference(self) -> bool:
        return self.low > 1 or self.high < 1

    @property
    def largest_change(self) -> float:
        return max(self.high - 1, 1 - self.low)


def rounds_to_resolve(ratios: Sequence[float]) -> int:
    """Estimates the even number of rounds whose margin is RESOLUTION, if they vary as these did."""
    spread = statistics.stdev(map(math.log, ratios)) / math.log1p(RESOLUTION)
    # The normal distribution gives a lower bound.
    rounds = max(int((statistics.NormalDist().inv_cdf((1 + CONFIDENCE) / 2) * spread) ** 2) // 2 * 2, MIN_ROUNDS)
    while student_t(CONFIDENCE, rounds - 1) * spread > math.sqrt(rounds):
        rounds += 2
    return rounds
