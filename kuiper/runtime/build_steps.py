"""The steps that build a job, in order. A process, `check --build`, a replay and the warm start all use them.

`build_local` builds what one node needs to train, and `build_job` builds the rest around it. The caller can inspect
the first result before the second half begins. The steps are in `kuiper.runtime.build`, except the self-check.

Results depend on the order in which the user's objects are created and called, so that order must not change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.parts import JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.learner import Learner
from kuiper.results.starting import TRYING, announce
from kuiper.runtime.build.adversary import build_adversary
from kuiper.runtime.build.algorithm import build_algorithm, build_components, with_private_tensors
from kuiper.runtime.build.batches import build_batches
from kuiper.runtime.build.data import Data, load_data
from kuiper.runtime.build.job import Outputs, assemble
from kuiper.runtime.build.model import build_learner
from kuiper.runtime.build.scoring import changed_attribute, plan_scores
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.build.user_code import UserCode
from kuiper.runtime.checks.self_check import self_check
from kuiper.runtime.checks.verdict import Verdict


@dataclass(frozen=True)
class LocalParts:
    """The data and the model of a process, and the objects that they were built from.

    Attributes:
        verdict: the outcome of the self-check.
        learner: trains and scores the whole model, including any private tensors.
        changed_attribute: an attribute of the module that a trial call has set, or "".
    """

    code: UserCode
    adversary: Adversary
    data: Data
    verdict: Verdict
    learner: Learner
    changed_attribute: str


@dataclass(frozen=True)
class Build:
    """A job that is ready to run.

    Attributes:
        components: the algorithm's other arguments by group, such as its topology. All roles share them.
    """

    settings: Settings
    local: LocalParts
    job: JobParts
    components: Mapping[str, Any]

    def algorithm(self, records: bool) -> Algorithm:
        """Create the algorithm for one role. `records` is True for the instance that writes the record."""
        return build_algorithm(self.settings, self.job, self.components, records)


def build_local(
    settings: Settings,
    site: Site,
    *,
    code: UserCode | None = None,
    adversary: Adversary | None = None,
    data: Data | None = None,
) -> LocalParts:
    """Load the data and build the model. The keyword arguments are results that the caller already has."""
    code = code or UserCode(settings)
    adversary = adversary or build_adversary(settings)
    data = data or load_data(settings, site)
    if site.folder and code.step:
        announce(site.folder, f"{TRYING} of your {code.step.facts.key}")
    batches = build_batches(settings, data.dataset, adversary, site.device)
    verdict, learner = self_check(settings, site, code, batches)
    if learner is None:  # Some checks need the job's own learner, and have built it.
        learner = build_learner(settings, code, batches, verdict.shortcuts)
    data = replace(data, dataset=batches.data)  # The batches may have moved it to a GPU. The original is not kept.
    return LocalParts(code, adversary, data, verdict, learner, changed_attribute(learner.model))


def build_job(settings: Settings, site: Site, local: LocalParts, outputs: Outputs) -> Build:
    """Decide how the job is scored, and build everything that its algorithm gets."""
    settings = settings.for_data(local.data.dataset)
    learner = with_private_tensors(settings, local.learner)
    plan = plan_scores(settings, local.code, learner, local.changed_attribute)
    job = assemble(settings, site, local.code, learner, plan, outputs)
    components = build_components(settings, local.adversary, job)
    return Build(settings, local, job, components)
