"""Statistics. Test them with `python3 -m doctest tests/bench/comparison/figures.py`."""

import math
import statistics

# Student's t for a two-sided 95 % interval, by degrees of freedom.
T_VALUES = {2: 4.303, 3: 3.182, 4: 2.776, 5: 2.571, 6: 2.447, 7: 2.365, 8: 2.306, 9: 2.262, 14: 2.145, 29: 2.045}
MIN_PAIRS_FOR_INTERVAL = 3


def mean(samples, figure):
    """Returns the geometric mean, so that the ratio of two means is the mean of the pairs' ratios."""
    return statistics.geometric_mean(sample[figure] for sample in samples)


def ratio(ratios):
    """Formats the geometric mean of the pairs' ratios, and from three pairs on its 95 % confidence interval.

    >>> ratio([2])
    '2.00'
    >>> ratio([0.5, 1, 2])
    '1.00 (0.18 to 5.60), a tie'
    >>> ratio([1.8, 2.2] * 5)
    '1.99 (1.84 to 2.15)'
    """
    center = statistics.geometric_mean(ratios)
    if len(ratios) < MIN_PAIRS_FOR_INTERVAL:
        return f"{center:.2f}"

    t_value = min(value for freedom, value in T_VALUES.items() if freedom < len(ratios))
    margin = math.exp(t_value * statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios)))
    low = center / margin
    high = center * margin
    return f"{center:.2f} ({low:.2f} to {high:.2f})" + (", a tie" if low <= 1 <= high else "")


def slowest_second(samples):
    """Returns the slowest second ÷ the median second, of the worst run.

    >>> slowest_second([{"per_second": [9, 10, 11]}, {"per_second": [40, 20, 5]}])
    0.25
    """
    runs = [sample["per_second"] for sample in samples]
    return min(min(counts) / max(statistics.median(counts), 1) for counts in runs)


def per_message(samples, counter):
    return sum(sample[counter] for sample in samples) / sum(sample["messages"] for sample in samples)
