"""Build the algorithm of a job, and the parts that its class asks for: private tensors and components."""

import logging
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import window
from kuiper.config.bounds import step_needs
from kuiper.config.instantiate import factory
from kuiper.errors import SpecError
from kuiper.learner import FlatModel, Learner
from kuiper.learner.module.call_order import in_forward_order
from kuiper.learner.personal import ALL, PersonalLearner
from kuiper.optim.local_dp import Forked
from kuiper.results.corrections.rules import PRIVATE_HEAD, PRIVATE_STATISTICS, rules_of
from kuiper.runtime.build import own_parts, torch_objects
from kuiper.runtime.build.adversary import reveal_graph, reveal_updates
from kuiper.runtime.build.settings import Settings
from kuiper.selection.forced import Forced
from kuiper.selection.power_of_choice import PowerOfChoice
from kuiper.selection.stratified import Stratified

log = logging.getLogger(__name__)


def with_private_tensors(settings: Settings, learner: Learner) -> Learner:
    """Return a learner whose updates leave out the private tensors, or the same one if there are none."""
    if not (private := private_tensors(settings, learner.model)):
        return learner
    personal = PersonalLearner(learner, private)
    reveal_updates(settings, personal)
    return personal


def private_tensors(settings: Settings, model: FlatModel) -> list[str]:
    """Return the names of the tensors that the algorithm keeps on its clients."""
    algorithm = settings.factory("algorithm")
    method: Any = algorithm.func
    if not hasattr(method, "private_tensors"):
        return []
    if not issubclass(method, FedAvg):
        raise SpecError("only federated algorithms can have private tensors", "derive it from FedAvg", key="algorithm")
    by_last_call = rules_of(settings.config) < PRIVATE_HEAD
    calls = model.calls if by_last_call else in_forward_order(model.calls, model.forward_calls)
    options = algorithm.keywords | {"_calls_": calls, "_running_": list(model.statistics)}
    options["_shares_statistics_"] = rules_of(settings.config) < PRIVATE_STATISTICS
    counts_layers = options.get("private_layers") and not options.get("head")
    if counts_layers and registry.exchanges(settings.conf) > 1 and not model.forward_calls:
        raise SpecError(
            "counts the last layers of a forward pass, and the first exchange of a trial call makes none",
            "name the private layers in `algorithm.head`",
            key="algorithm.private_layers",
        )
    names = list(method.private_tensors(model.module, options))
    return list(model.slices) if ALL in names else names


def build_components(settings: Settings, adversary: Adversary, job: JobParts) -> dict[str, Any]:
    """Build the objects that the algorithm takes as keyword arguments, by group."""
    groups = registry.groups_passed(settings.conf["algorithm"])
    components = {group: build_component(settings, group) for group in groups}
    if "local_dp" in components and (parent := settings.config["job"].get("parent")):
        spent = parent["spent"]
        components["local_dp"] = Forked(components["local_dp"], spent.get("local_dp"), spent["later"], parent["step"])
    if isinstance(selector := components.get("selector"), Stratified):
        selector.attackers = settings.byzantine
    if isinstance(selector, PowerOfChoice):
        selector.sizes = job.learner.samples(job.nodes)
    attack = settings.conf["attack"]
    if "selection" in registry.also_acts_on(attack).values():
        rounds = window(attack.get("start"), attack.get("end"), attack.get("every"))
        components["selector"] = Forced(components["selector"], settings.byzantine, attack["forced"], rounds)
    reveal_graph(settings, adversary, components.get("topology"))
    return components


def build_component(settings: Settings, group: str) -> Any:
    """Build the object of one group. A torch optimizer of the server is None here, because each role gets its own."""
    choice = settings.config["conf"][group]  # `settings.conf` hides some of the user's groups.
    if group == "topology":
        return settings.topology()
    if group == "selector":
        return own_parts.selector(choice, settings.allow, settings.seed)
    if group == "server_optimizer" and torch_objects.is_torch_optimizer(choice):
        return None
    return factory(choice, settings.allow)()


def build_algorithm(settings: Settings, job: JobParts, components: Mapping[str, Any], records: bool) -> Algorithm:
    """Create an instance of the algorithm. One that does not record also checks that it suits the user's step."""
    arguments = dict(components)
    if "server_optimizer" in arguments and arguments["server_optimizer"] is None:
        group = settings.conf["server_optimizer"]
        arguments["server_optimizer"] = torch_objects.server_optimizer(group, settings.allow, job.learner, job.theta)
    needs = step_needs.needs_of(step_needs.lineage_of(settings.factory("algorithm").func))
    if fault := step_needs.unmet(needs, settings.conf):
        if needs.is_certain:
            raise SpecError(*fault[1:], key=fault[0])
        if not records:
            log.warning("%s %s; %s", *fault)
    algorithm: Algorithm = settings.factory("algorithm")(job, records=records, **arguments)
    algorithm._watch_subclass()
    if job.learner.model.step.facts.key and not records:
        algorithm._check_own_code()
    return algorithm
