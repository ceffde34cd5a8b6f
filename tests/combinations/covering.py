"""A seeded set of jobs in which every choice occurs, and every pair of features occurs together or is refused.

Each job begins with a pair that no earlier job has, and greedily takes the features that add the most such pairs.
`check` decides what goes together, so nothing here repeats its rules.

That takes minutes, so `jobs.txt` keeps the result. A test fails if it lacks a choice or a pair.
`python -m tests.combinations.covering` then adds the missing jobs; empty the file first for a new set.
"""

import random
import tempfile
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import combinations, islice
from pathlib import Path

from kuiper import registry
from kuiper.config.uses import optional
from kuiper.spec.job_conf import LENGTHS
from tests.combinations.features import DESTRUCTIVE, LARGE, RECIPES, Choice, choices
from tests.combinations.files import write_files
from tests.combinations.jobs import job_of, refusal

SEED = 1
STORED = Path(__file__).with_name("jobs.txt")
MOST_CHOICES = 20
"""Per job. With more, one setting would too often hide the effect of another."""
Ids = tuple[str, ...]
_OPTIONAL = set(optional(path.name for path in registry.GROUPS.iterdir()))


def stored() -> list[Ids]:
    return [tuple(line.split()) for line in STORED.read_text().splitlines()]


def is_accepted(ids: Ids, root: Path) -> bool:
    return set(ids) <= choices().keys() and not refusal(job_of(ids), root)


def _fits(algorithm: registry.Conf, key: str) -> bool:
    """Return False if an algorithm declares that it does not use a key. This only saves calls of `check`."""
    if key == "recipe":
        return bool(algorithm.get("_cohort_"))
    if key in LENGTHS:
        return (key == "rounds") == (algorithm.get("_unit_") == "round")
    return key not in _OPTIONAL or registry.uses(algorithm, key)


class Covering:
    """Generates jobs, as the ids of their choices, when they are first asked for.

    Args:
        root: the folder of `files.py`.
        known: jobs to begin with, as far as they are still accepted.
        exhaustive: makes each choice a feature of its own.

    Attributes:
        members: the choices that stand for each feature. A default is in every job that lacks its key, and needs none.
        refused: for each pair of features that cannot occur together, a job with both and the reason.
    """

    def __init__(self, root: Path, exhaustive: bool = False, seed: int = SEED, known: Iterable[Ids] = ()) -> None:
        self._root, self._random = root, random.Random(seed)
        self.feature = {each.id: each.id if exhaustive else each.feature for each in choices().values()}
        self.members: dict[str, list[Choice]] = defaultdict(list)
        for each in choices().values():
            if each.id not in LARGE and not each.is_default and (exhaustive or each.id not in DESTRUCTIVE | RECIPES):
                self.members[self.feature[each.id]].append(each)
        self._by_key = defaultdict(list)
        for feature, [first, *_] in self.members.items():
            self._by_key[first.key].append(feature)
        self._rivals = {feature: len(self._by_key[self._key(feature)]) for feature in self.members}
        self.pairs = [(a, b) for a, b in combinations(self.members, 2) if self._key(a) != self._key(b)]
        self.refused: dict[frozenset[str], tuple[Ids, str]] = {}
        self._open = defaultdict(set)
        for a, b in self.pairs:
            self._open[a].add(b), self._open[b].add(a)
        self._smallest: dict[frozenset[str], Ids | None] = {}
        self._uses, self._conflicts = Counter(), defaultdict(set)
        self._jobs, self._rest = [], self._generate(known)

    def jobs(self, count: int | None = None) -> list[Ids]:
        """Return the first jobs, or all."""
        self._jobs += islice(self._rest, None if count is None else max(0, count - len(self._jobs)))
        return self._jobs[:count]

    def _generate(self, known: Iterable[Ids]) -> Iterator[Ids]:
        yield from (self._count(ids) for ids in known if is_accepted(ids, self._root))
        pairs = self._random.sample(self.pairs, len(self.pairs))
        pairs.sort(key=lambda pair: -self._rivals[pair[0]] * self._rivals[pair[1]])
        for a, b in pairs:  # first those of which a job can take the fewest
            if b in self._open[a] and (ids := self._smallest_job(a, b)):
                yield self._count(self._extended(ids))
        for each in choices().values():
            if not self._uses[each.id] and (ids := self._with_algorithm((each.id,))[0]):
                taken = {choices()[one].key for one in ids}
                defaults = [one.id for one in choices().values() if one.is_default and not self._uses[one.id] and one.key not in taken]
                yield self._count(self._with_accepted(ids, tuple(defaults)))

    def _key(self, feature: str) -> str:
        return feature.partition("=")[0]

    def _count(self, ids: Ids) -> Ids:
        self._uses.update(ids)
        for a, b in combinations([self.feature[each] for each in ids if each not in LARGE], 2):
            self._close(a, b)
        return tuple(sorted(ids))

    def _close(self, a: str, b: str) -> None:
        self._open[a].discard(b), self._open[b].discard(a)

    def _least_used(self, feature: str) -> list[str]:
        ids = [each.id for each in self.members[feature]]
        return sorted(self._random.sample(ids, len(ids)), key=self._uses.__getitem__)

    def _extended(self, ids: Ids) -> Ids:
        candidates = self._random.sample(list(self.members), len(self.members))
        algorithm = registry.table("algorithm")[choices()[ids[0]].name]
        candidates = [each for each in candidates if _fits(algorithm, self._key(each)) and self._open[each]]
        for _ in range(2):  # the second pass fills the places of those that were refused
            ids = self._with_accepted(ids, self._wanted(ids, candidates))
        return ids

    def _wanted(self, ids: Ids, candidates: list[str]) -> Ids:
        """Remove the features that add the most pairs from the candidates, and return a choice of each."""
        features, wanted, left = {self.feature[each] for each in ids} & self.members.keys(), [], candidates
        while len(features) < MOST_CHOICES:
            keys = set(map(self._key, features))
            left = [each for each in left if self._key(each) not in keys and self._conflicts[each].isdisjoint(features)]
            partners = set(left)  # a feature that adds no pair yet may add one with a later feature
            best = max(left, key=lambda each: (self._gain(each, features), len(self._open[each] & partners)), default=None)
            if best is None or self._open[best].isdisjoint(features | partners):
                break
            candidates.remove(best), features.add(best), wanted.append(self._least_used(best)[0])
        return tuple(wanted)

    def _with_accepted(self, ids: Ids, more: Ids) -> Ids:
        """Add those of some choices that `check` accepts, by bisection."""
        if not more or not refusal(job_of(ids + more), self._root):
            return ids + more
        if len(more) > 1:
            return self._with_accepted(self._with_accepted(ids, more[: len(more) // 2]), more[len(more) // 2 :])
        # Find the pair that is to blame, so that it is not tried again.
        blamed = bisect_left(range(1, len(ids)), True, key=lambda count: bool(refusal(job_of(ids[:count] + more), self._root)))
        if self.feature[ids[blamed]] in self._open[self.feature[more[0]]]:
            self._smallest_job(self.feature[ids[blamed]], self.feature[more[0]])
        return ids

    def _gain(self, feature: str, features: set[str]) -> int:
        return sum(map(self._rivals.__getitem__, self._open[feature] & features)) * self._rivals[feature]

    def _smallest_job(self, a: str, b: str) -> Ids | None:
        """Return a job that has two features and little else, or None if they are refused together."""
        pair = frozenset((a, b))
        if pair not in self._smallest:
            first, second = self._least_used(a), self._least_used(b)
            for ids in dict.fromkeys([(first[0], second[0]), (first[-1], second[-1])]):
                self._smallest[pair], reason = self._with_algorithm(ids)
                if self._smallest[pair]:
                    break
            else:
                self.refused[pair] = reason
                self._conflicts[a].add(b), self._conflicts[b].add(a)
                self._close(a, b)
        return self._smallest[pair]

    def _with_algorithm(self, ids: Ids) -> tuple[Ids | None, tuple[Ids, str]]:
        """Return an accepted job with these choices, or else None and a refused one with its reason."""
        keys = [choices()[each].key for each in ids]
        ids = tuple(sorted(ids, key=lambda each: not each.startswith("algorithm=")))
        jobs = [ids] if "algorithm" in keys else [(algorithm, *ids) for algorithm in self._algorithms(ids, keys)]
        reasons = Counter()
        for job in jobs:
            if not (reason := refusal(job_of(job), self._root)):
                return job, ((), "")
            reasons[reason] += 1
            if reasons[reason] == 3:  # it does not depend on the algorithm
                break
        return None, (job, reason)

    def _algorithms(self, ids: Ids, keys: list[str]) -> list[str]:
        """Return the algorithms that may accept these choices, or any one if none does."""
        if "recipe" in keys:
            return ["algorithm=fedavg"]
        table, every = registry.table("algorithm"), self._by_key["algorithm"]
        fitting = [
            feature
            for feature in every
            if all(_fits(table[self.members[feature][0].name], key) for key in keys)
            and self._conflicts[feature].isdisjoint(map(self.feature.get, ids))
        ]
        return [self._least_used(feature)[0] for feature in self._random.sample(fitting, len(fitting)) or every[:1]]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        write_files(Path(folder))
        STORED.write_text("".join(" ".join(ids) + "\n" for ids in Covering(Path(folder), known=stored()).jobs()))
