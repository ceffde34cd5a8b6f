"""Kuiper's own conf.yml read as ours: key by key, each with a line that says so, each at its location."""

import math
import os
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from kuiper import registry
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.client_count import clients_of_map, users_of_texts
from kuiper.spec.kuiper_differences import differences, warnings
from kuiper.spec.kuiper_keys import (
    FEDSCALE,
    FEDSCALES_WORDS,
    OORT,
    OORT_KEYS,
    TAGS,
    TOP,
    TORCHVISION,
    Dialect,
    KuiperKey,
)
from kuiper.spec.kuiper_recipes import ALBERT, Recipe
from kuiper.spec.kuiper_scripts import ENTRIES, script_key
from kuiper.spec.schema import EVERY_JOB, GROUPS, Problem
from kuiper.spec.source import OVERRIDES, Document

OURS = {"algorithm", "dataset"}  # without which no spec of ours can be
HOME = re.compile(r"\$(HOME|\{HOME\})(?=/|\Z)")
FEDSCALE_HOME = re.compile(r"\$(FEDSCALE_HOME|\{FEDSCALE_HOME\})(?=/|\Z)")
_FEDSCALE_PARTICIPANTS = 4  # the default of its num_participants


def is_kuipers(job_conf: Any) -> bool:
    """Return True for a job_conf in Kuiper's words.

    It has nothing without which no spec of ours can be, and is a list, or has `data_set`, or two of their words.
    """
    maps = job_conf if isinstance(job_conf, list) else [job_conf]
    words = {word for each in maps if isinstance(each, dict) for word in each}
    theirs = words & (OORT_KEYS.keys() - {*schema.SPEC, *schema.VALUES, *GROUPS})
    return not OURS & words and bool(theirs) and (isinstance(job_conf, list) or "data_set" in words or len(theirs) > 1)


def translate(
    document: Document, names: Mapping[str, Collection[str]], overridden: Mapping[str, Any], dialect: Dialect
) -> tuple[list[str], set[str]]:
    """Replace Kuiper's keys in job_conf, which is a mapping by now, by ours.

    Args:
        document: its data and locations are changed, and what is wrong is added to its problems.
        names: group -> the choices that there are.
        overridden: our key -> the list of values that the command line will give it in the result.

    Returns:
        A line for each key that was renamed and for each remaining difference; and the groups that are missing now
        because what Kuiper's key chose is not there.
    """
    work = _Translator(document, names, {**_axes(document.data.get("study")), **overridden}, dialect)
    work.run()
    return sorted(work.notes, key=_line), work.unresolved


def _axes(study: Any) -> dict[str, Any]:
    """Return the values of each axis of a study."""
    blocks = [study.get("grid"), *registry.as_list(study.get("together"))] if isinstance(study, dict) else []
    return {key: values for axes in blocks if isinstance(axes, dict) for key, values in axes.items()}


def dialect_of(data: Mapping[str, Any]) -> Dialect:
    """Return the program whose file this is: FedScale if it has one of its words."""
    words = {*data, *data["job_conf"]}
    return FEDSCALE if words & FEDSCALES_WORDS or FEDSCALE_HOME.search(repr(data)) else OORT


class _Translator:
    def __init__(
        self, document: Document, names: Mapping[str, Collection[str]], replaced: Mapping[str, Any], dialect: Dialect
    ) -> None:
        self.document = document
        self.names = names
        self.replaced = {key: registry.as_list(values) for key, values in replaced.items()}
        self.theirs: dict[str, Any] = document.data["job_conf"]
        self.dialect = dialect
        given = self.theirs | document.data
        self.scripts = {name: script_key(given.get("exp_path"), given[name]) for name in ENTRIES if name in given}
        self.keys = {**self.dialect.keys, **self.scripts}
        data_dir = str(self.theirs.get("data_dir", self.theirs.get("dataset.root", "")))
        data_dir = FEDSCALE_HOME.sub(lambda _: os.environ.get("FEDSCALE_HOME", ""), data_dir)
        self.recipe = Recipe(self.dialect, self.theirs, replaced, data_dir)
        self.unsaid = {**self.dialect.defaults, **self.recipe.defaults()}
        self.ours: dict[str, Any] = {}
        self.notes: list[str] = []
        self.unresolved: set[str] = set()

    def run(self) -> None:
        data = self.document.data
        for name in TOP:
            if name in data:
                self.theirs[name] = data.pop(name)
                self.document.locations["job_conf", name] = self.document.location(name)
        data["job_conf"] = self.ours
        for name, key in self.keys.items():
            self.document.words.setdefault(key.to, name)
        for name in ("exp_path", "log_path"):
            if FEDSCALE_HOME.search(str(data.get(name))):
                data[name] = self.path(data[name], self.document.location(name), name)
        for name, value in self.theirs.items():
            if name not in self.keys:
                self.set(name, name, value)
        words = [name for name in self.theirs if name in self.keys]
        words.sort(key=lambda name: "." in self.keys[name].to)  # choices before their parameters
        for name in words:
            self.implied(self.keys[name])
        for name in words:
            self.translate_key(name, self.keys[name], self.theirs[name])
        self.defaults()
        self.clients()
        self.devices()
        self.environment()
        self.remaining()

    def translate_key(self, name: str, key: KuiperKey, value: Any) -> None:
        """Translate one key of theirs."""
        group, _, parameter = key.to.partition(".")
        plain = isinstance(value, str | int | float) or value is None
        meant = key.values.get("" if value is None else value, value) if plain else value
        if key.only and value not in key.only:
            self.problem(name, f"is {schema.shown(value)}", key.remedy)
        elif not key.to and not key.only and not key.says:
            self.problem(name, "is a key of Kuiper's that has no meaning here", key.remedy)
        elif not key.to and key.implies:
            self.note(name, key.says)
        elif not key.to or (plain and meant == {}):
            self.note(name, f"no effect: {key.says}" if key.says else "what kuiper does anyway")
        elif key.to in ("worker_ips", "num_byzantine"):
            pass  # see devices(), clients()
        elif value in (None, "") and meant == value:
            self.note(name, "not set")
        elif isinstance(meant, dict) and meant is not value:
            for to, choice in meant.items():
                self.set(name, to, choice)
        elif name == "model" and value == ALBERT:
            self.albert()
        elif key.file_of:
            self.set(name, key.to, {key.file_of: {"path": self.path(value, self.location(name), name)}})
        elif not parameter and key.to in GROUPS:
            self.choice(name, key, meant)
        elif group == "partition" and self.chosen(group) == "natural" and "partition" not in self.theirs:
            self.note(name, "no effect, the sizes of the clients are not known before the data is read")
        elif key.of and group not in self.unresolved and not self.has_choice(group, key.of):
            self.note(name, f"no effect, {group} is {self.chosen(group) or registry.default(registry.table(group))}")
        elif group not in self.unresolved:
            self.parameter(name, key, meant)

    def albert(self) -> None:
        try:
            self.set("model", "model", self.recipe.albert())
        except SpecError as error:
            self.unresolved.add("model")
            self.problem("model", f"is {ALBERT!r}, and {error.message}", error.remedy)

    def remaining(self) -> None:
        """List what still differs from the original."""

        def chosen(group: str) -> str:
            return "" if group in self.recipe.replaced else self.chosen(group)

        file, program = self.document.name, self.dialect.name
        self.notes += [f"{file}: differs from {program}: {line}" for line in differences(self.recipe, chosen)]
        self.notes += [f"warning: {line}" for line in warnings(self.recipe, self.scripts, chosen)]

    def implied(self, key: KuiperKey) -> None:
        """Choose what a file with this key is about."""
        if key.implies and key.implies[0] not in self.ours:
            self.ours[key.implies[0]] = key.implies[1]

    def choice(self, name: str, key: KuiperKey, value: Any) -> None:
        """A choice of a group: by Kuiper's name, by ours, or a classifier of torchvision by its own."""
        known = self.names[key.to]
        if not isinstance(value, str):  # a choice with its parameters, as we write it
            self.set(name, key.to, value)
            return
        tags = str(self.theirs.get("task")).startswith("tag")
        ours = TAGS.get(str(self.theirs[name]), value) if tags else value
        if ours in known:
            self.set(name, key.to, ours)
        elif key.to == "model" and ours.startswith(TORCHVISION):
            self.set(name, key.to, {"torchvision": {"name": ours}})
        else:
            self.unresolved.add(key.to)
            remedy = "; ".join(filter(None, (schema.nearest("", known), key.remedy)))
            self.problem(name, f"is {schema.shown(self.theirs[name])}, and there is no such {key.to} here", remedy)

    def parameter(self, name: str, key: KuiperKey, value: Any) -> None:
        """A value, or a parameter of a choice. Their cohort is what the algorithm waits for: clients, or a buffer."""
        to, cohort = key.to, registry.table("algorithm").get(self.chosen("algorithm"), {}).get("_cohort_")
        if to == "algorithm.clients_per_round" and cohort:
            to = f"algorithm.{cohort}"
            other = next((word for word in self.theirs if word != name and self.keys.get(word, key).to == to), None)
            if other and to != key.to:
                self.note(name, f"no effect, {other} says when the server steps")
                return
        if to == "schedule.floor":
            value = self.floor(name, value)
        self.set(name, to, value)

    def set(self, name: str, to: str, value: Any) -> None:
        """Give our key the value and the location of theirs."""
        locations = self.document.locations
        top = to in schema.SPEC
        target, at = (self.document.data, (to,)) if top else (self.ours, ("job_conf", to))
        if to in target and at in locations:
            first = self.document.location(*at)
            self.problem(name, f"sets {to}, which is set already at {first}", "keep one of the two")
            return
        if isinstance(value, str):
            value = self.path(value, self.location(name), name)
        target[to] = value
        changed = f": {schema.shown(value)}" if value != self.theirs[name] else ""
        old = ("job_conf", name)
        if name == to and not top and not changed:
            return
        locations.update({at + path[2:]: line for path, line in locations.items() if path[:2] == old})
        self.note(name, f"{'' if top else 'job_conf.'}{to}{changed}{self.keys[name].says if name in self.keys else ''}")

    def path(self, value: Any, location: str, key: str) -> Any:
        """A text in which the folders that their variables name are written as we write them."""
        if not isinstance(value, str):
            return value
        value = HOME.sub("~", value)
        if not FEDSCALE_HOME.search(value):
            return value
        folder = os.environ.get("FEDSCALE_HOME")
        if not folder:
            remedy = "export FEDSCALE_HOME=..., or write the path in full"
            self.document.problems.append(Problem(location, key, "has $FEDSCALE_HOME, which is not set here", remedy))
            return value.replace("$", "")
        return FEDSCALE_HOME.sub(lambda _: folder, value)

    def floor(self, name: str, least: Any) -> Any:
        """Return the least rate as a fraction of the first; unchanged, for others to report, if one is no number."""
        rate, *others = self.rates() or [self.dialect.parameters["sgd"]["lr"]]
        if others:
            remedy = "sweep `learning_rate` on the command line, or write the fraction `schedule.floor` instead"
            self.problem(name, "is a fraction of optimizer.lr here, which has several values", remedy)
        if any(schema.check(schema.Key("float", above=0), number)[1] for number in (least, rate)):
            return least
        return least / rate

    def rates(self) -> list[Any]:
        """Return the learning rates that overrides and axes set, or else the file."""
        written = [self.theirs[name] for name in ("learning_rate", "optimizer.lr") if name in self.theirs]
        overridden = self.replaced.get("optimizer.lr") or _rates_in(self.replaced.get("optimizer", ()))
        return overridden or written[:1] or _rates_in([self.theirs.get("optimizer")])

    def has_choice(self, group: str, among: Collection[str]) -> bool:
        """Return True if the file, an override or an axis makes one of these choices."""
        return any(choice in among for choice in (self.chosen(group), *self.replaced.get(group, ())))

    def chosen(self, group: str) -> str:
        """The choice of a group by now, by default Kuiper's; "" where it says nothing of it."""
        choice = self.ours.get(group, self.unsaid.get(group, ""))
        if isinstance(choice, dict) and choice.get("_target_") in ("torch.optim.Adam", "torch.optim.AdamW"):
            return choice["_target_"].rpartition(".")[2].lower()
        choice = next(iter(choice), "") if isinstance(choice, dict) else choice
        return choice if isinstance(choice, str) else ""  # what is no choice is told later

    def defaults(self) -> None:
        """Add Kuiper's defaults; parameters only where their choice is one of Kuiper's."""
        algorithm = registry.table("algorithm").get(self.chosen("algorithm"), {})
        uses = (*EVERY_JOB, *(algorithm.get("_uses_") or GROUPS))
        found = dict(self.unsaid)
        for group in GROUPS:
            choice = self.ours.get(group)
            given = next(iter(choice.values()), None) if isinstance(choice, dict) else None
            parameters = self.dialect.parameters.get(self.chosen(group), {})
            known = registry.table(group).get(self.chosen(group), {}).keys()  # two groups have a `gaussian`
            unset = known - set(given if isinstance(given, dict) else ())
            found |= {f"{group}.{name}": value for name, value in parameters.items() if name in unset}
        if "clients_per_round" in algorithm:
            found["algorithm.clients_per_round"] = self.processes()
        rates = self.rates()
        rate = rates[0] if len(rates) == 1 else self.ours.get("optimizer.lr", found.get("optimizer.lr"))
        if isinstance(rate, int | float) and rate > self.dialect.min_rate and self.chosen("schedule") == "step":
            found["schedule.floor"] = self.dialect.min_rate / rate
        added = []
        for to, value in found.items():
            group = to.partition(".")[0]
            if to in self.ours or group in self.unresolved or (group in GROUPS and group not in uses):
                continue
            self.ours[to] = value
            if to == "algorithm.clients_per_round" and self.dialect is FEDSCALE and value != _FEDSCALE_PARTICIPANTS:
                self._note_participants(value)
                continue
            added.append(f"{to} {value:.6g}" if isinstance(value, float) else f"{to} {value}")
        if added:
            self.notes.append(f"{self.document.name}: not set, so as in {self.dialect.name}: {', '.join(added)}")

    def _note_participants(self, count: int) -> None:
        """Report that the default cohort is Oort's. FedScale's could leave a worker process without a client."""
        if "algorithm.clients_per_round" not in self.recipe.replaced:
            self.notes.append(
                f"{self.document.name}: differs from FedScale: clients_per_round is {count}, one per worker process; "
                f"there it is {_FEDSCALE_PARTICIPANTS}, which `num_participants: {_FEDSCALE_PARTICIPANTS}` sets"
            )

    def processes(self) -> int:
        """Return the number of processes of worker_ips, at least 1: so many clients take part if nothing is said."""
        entries = self.document.data.get("worker_ips")
        counts = [str(entry).rpartition(":")[2] for entry in (entries if isinstance(entries, list) else ())]
        return max(1, sum(int(number) for count in counts for number in re.findall(r"\d+", count)[:64]))

    def clients(self) -> None:
        """Say how many clients there are, which their files leave to the data, and how many of them are malicious."""
        if "num_workers" not in self.ours:
            count, source = self.count()
            if count:
                self.ours["num_workers"] = count
                self.notes.append(f"{self.document.name}: num_workers {count}, {source}")
        if self.ours.get("dataset") in ("femnist", "google_speech", "openimage", "stackoverflow_tags"):
            self.ours.setdefault("partition", "iid")  # Without a map, both programs split the samples uniformly.
        share, all_of_them = self.theirs.get("malicious_clients"), self.ours.get("num_workers")
        if not share or not isinstance(all_of_them, int):
            return
        if schema.check(schema.Key("float", low=0, high=1), share)[1]:
            self.problem("malicious_clients", f"is {schema.shown(share)}", self.keys["malicious_clients"].remedy)
            return
        self.set("malicious_clients", "num_byzantine", int(share * all_of_them))
        self.ours.setdefault("attack", "label_permutation")

    def count(self) -> tuple[int, str]:
        """Return how many clients there are, and why that many; 0 where nothing says it."""
        partition, dataset = self.ours.get("partition"), self.ours.get("dataset")
        try:
            if isinstance(partition, dict) and "client_map" in partition:
                bounds = [self.ours.get(f"partition.{name}") for name in ("min_samples", "max_samples")]
                path = partition["client_map"]["path"]
                return clients_of_map(path, *bounds), f"the clients of {path}"
            if dataset == "user_texts":
                self.ours.setdefault("partition", "natural")
                root = self.ours.get("dataset.root", "")
                return users_of_texts(root), f"the users in {root}"
        except SpecError as error:
            if "num_workers" in self.recipe.replaced and not self.theirs.get("malicious_clients"):
                return 0, ""
            word = next(
                (name for name in ("data_mapfile", "data_map_file", "data_dir") if name in self.theirs), "data_set"
            )
            self.problem(word, f"names the clients: {error.message}", error.remedy)
        count = self.theirs.get("total_worker", self.theirs.get("num_participants"))
        count = count if isinstance(count, int) else self.ours.get("algorithm.clients_per_round", 0)
        at_once = self.ours.get("algorithm.concurrency", 0)
        if isinstance(count, int) and isinstance(at_once, int) and at_once > count > 0:
            return at_once, "as many as are at work at once"
        return count if isinstance(count, int) else 0, "as many as take part in a round"

    def devices(self) -> None:
        """In Kuiper's files host:n is a process on each of n GPUs, unless the devices are CPUs."""
        on_cpu = next(
            (name for name in ("to_device", "use_cuda") if str(self.theirs.get(name)) in ("cpu", "False")), ""
        )
        if on_cpu:
            self.ours.setdefault("device", "cpu")
            self.note(on_cpu, "job_conf.device: 'cpu'")
        entries = self.document.data.get("worker_ips")
        for index, entry in enumerate(entries if isinstance(entries, list) else ()):
            found = re.fullmatch(r"([^:]+):\s*(\d{1,2}|\[[\d,\s]+\])\s*", entry) if isinstance(entry, str) else None
            listed = found is not None and found[2].startswith("[")
            if found is None or listed is not bool(on_cpu):
                continue  # host:n on CPUs and host:[a, b] on GPUs mean the same here
            if listed:
                entries[index] = {"host": found[1], "processes": sum(map(int, re.findall(r"\d+", found[2])))}
                becomes = f"{entries[index]['processes']} processes on the CPU"
            elif int(found[2]):
                entries[index] = {"host": found[1], "gpus": list(range(int(found[2])))}
                becomes = (
                    f"a process on each of {found[2]} GPUs; for processes on the CPU write `to_device: cpu` in job_conf"
                )
            self.notes.append(f"{self.document.location('worker_ips', index)}: {entry} -> {becomes}")

    def environment(self) -> None:
        """In Kuiper a setup command chose the interpreter."""
        commands = self.document.data.get("setup_commands")
        for index, command in enumerate(commands if isinstance(commands, list) else ()):
            if "activate" in str(command):
                location = self.document.location("setup_commands", index)
                self.notes.append(
                    f"{location}: whatever it activates, processes run the `python` of their "
                    "host, {host: ..., python: /path/to/python}"
                )

    def location(self, name: str) -> str:
        return self.document.location("job_conf", name)

    def note(self, name: str, becomes: str) -> None:
        location = self.location(name)
        if becomes.startswith("no effect") and location.startswith((*OVERRIDES, "--set ")):
            self.notes.append(f"warning: {location} has {becomes}")
        else:
            self.notes.append(f"{location}: {name}: {schema.shown(self.theirs[name])} -> {becomes}")

    def problem(self, name: str, message: str, remedy: str) -> None:
        self.document.problems.append(Problem(self.location(name), f"job_conf.{name}", message, remedy))


def _rates_in(optimizers: Iterable[Any]) -> list[Any]:
    """Return the `lr` of each optimizer that is written with one."""
    mappings = [each for each in optimizers if isinstance(each, dict)]
    return [each["lr"] for one in mappings for each in (one, *one.values()) if isinstance(each, dict) and "lr" in each]


def _line(note: str) -> float:
    found = re.search(r":(\d+): ", note)
    return float(found[1]) if found else math.inf


def advice(key: str) -> str:
    """About a key of Kuiper's in a spec of ours; "" about any other."""
    if key not in OORT_KEYS:
        return ""
    known = OORT_KEYS[key]
    if known.to:
        return f"what Kuiper calls {key} is `{known.to}` here"
    return known.remedy or f"remove it: {known.says}"
