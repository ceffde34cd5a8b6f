"""The data of a job from its resolved configuration: samples, shards and batches."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import random, registry
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.triggers import white
from kuiper.boundary.calling import UserFunction, is_users
from kuiper.boundary.seeding import seed_globals, undoing_reseeds
from kuiper.compat.keys import as_stored, data_seed, fixed_pool, with_defaults
from kuiper.config.instantiate import call, factory
from kuiper.config.scoring import NO_TEST_SET
from kuiper.config.targets import mentioned
from kuiper.data import Dataset, hold_out
from kuiper.data.class_labels import LEARNS_CLASSES, apparent_classes, with_class_labels
from kuiper.data.client_holdout import split_shards
from kuiper.data.client_test import pooled, tested_on_held_out, with_matched_tests
from kuiper.data.clients import with_client_map
from kuiper.data.digest import digests, form
from kuiper.data.from_torch import as_dataset, as_own_dataset
from kuiper.data.image_transforms import with_normalization, with_transforms
from kuiper.data.label_noise import LabelNoise
from kuiper.data.prefetch import with_prefetch
from kuiper.data.preprocessing import compare_with_saved, read_preprocessing, reusable
from kuiper.data.sample_cache import CacheBudget
from kuiper.data.silos import SERVER, ClientData, Report, Silos, describe, joined
from kuiper.data.source import SMALL_BYTES, tensors_in
from kuiper.data.targets import are_soft_labels, kind_of
from kuiper.errors import KuiperError, SpecError
from kuiper.files.messages import for_key
from kuiper.learner import Batches
from kuiper.models.pretrained.model import PRETRAINED
from kuiper.models.pretrained.preprocessor import Preprocessor
from kuiper.results.corrections import IMAGE_TRANSFORMS, NORMALIZATION
from kuiper.runtime.build import inferred
from kuiper.runtime.build.label_attack import check_label_attack
from kuiper.runtime.build.own_parts import own_shards
from kuiper.runtime.build.reading import announce_reading, reading_advice
from kuiper.spec.job_conf import VALUES, JobConf

log = logging.getLogger(__name__)
_THIS_MACHINE = "localhost"


class DataBuilder:
    """Builds the data set of a job and the batches of its nodes.

    Args:
        config: as written to config.yaml by the submitter.

    Attributes:
        conf: the job_conf, with a default for each key that config.yaml lacks. Read groups from it.
        values: the plain values of `conf` as typed attributes.
        digests: of the data set that was loaded, by its parts; before any sample is held out.
        form: shape and classes of its samples, as a line.
        reading_advice: what would make reading its batches faster.
    """

    def __init__(self, config: Mapping[str, Any]) -> None:
        self.config = config
        self._allow: list[str] = config["job"]["allow"]
        if self._allow and config["job"]["spec_folder"] not in sys.path:
            sys.path.append(config["job"]["spec_folder"])  # the user's modules are beside the spec
        self.conf = with_defaults(config["conf"])
        self.values = values = JobConf(**{name: self.conf[name] for name in VALUES})
        self.seed, self.n = values.seed, values.num_workers
        self.data_seed = data_seed(self.conf)
        self.f = values.num_byzantine if values.f is None else values.f
        self.servers = np.arange(self.n, self.n + registry.servers(self.conf))
        self.digests: dict[str, str] = {}
        self.form = self.reading_advice = ""
        self._cache_budget = CacheBudget()
        # With `client_dataset`, a process of several narrows these two, and exchanges its reports with the others.
        self.hosted: Iterable[int] = range(self.n)
        self.loads_test_set = True
        self._load_client = self._client
        self._exchange: Callable[[dict[str, Report]], dict[str, Report]] = lambda reports: reports

    def make(self, group: str, *args: Any) -> Any:
        return self.factory(group)(*args)

    def factory(self, group: str) -> partial[Any]:
        return factory(as_stored(self.conf[group]), self._allow)

    def seeded_factory(self, group: str) -> partial[Any]:
        """Return `factory(group)` once the generators are seeded. A `manual_seed` at import does not replace that."""
        self.import_targets(group)
        return self.factory(group)

    def import_targets(self, group: str) -> None:
        choice = self.conf[group]
        for target in mentioned(choice) if choice.get("_inline_") else [choice["_target_"]]:
            if target.rpartition(".")[0] not in sys.modules:
                with undoing_reseeds():
                    factory({"_target_": target}, self._allow)

    def byzantine(self) -> np.ndarray:
        """Return the node ids of the Byzantine workers in ascending order."""
        return self._listed_or_drawn(self.values.byzantine, "byzantine", np.arange(self.n), self.values.num_byzantine)

    def _listed_or_drawn(self, listed: list[int] | None, purpose: str, nodes: np.ndarray, count: int) -> np.ndarray:
        """Return the node ids that the spec lists, or `count` random ones of `nodes`, in ascending order."""
        chosen = nodes[random.chosen(self.seed, purpose, len(nodes), count)] if listed is None else listed
        return np.sort(np.asarray(chosen, np.int64))

    def _sample_device(self, device: str) -> str:
        return "cpu" if self.values.sample_device == "cpu" else device

    def _batches(self, adversary: Adversary, device: str, data: Dataset) -> Batches:
        """Return the batches of all nodes on `device`."""
        data = with_transforms(data, self._transform, self._preprocess, IMAGE_TRANSFORMS.is_missing_from(self.config))
        # The processes of a pool use all cores already.
        data = with_prefetch(data, 0 if fixed_pool(self.conf) else self.values.loader_workers)
        resident = self.conf["dataset"].get("storage") == "memory"
        if data.in_memory and (resident or data.train_x.nbytes + data.test_x.nbytes <= SMALL_BYTES):
            data = data.to(self._sample_device(device))
        takes_any_targets = data.in_memory and is_users(self.conf["attack"])
        if (
            adversary.acts_on == "labels"
            and not takes_any_targets
            and kind_of(data.targets) not in ("classes", "tokens")
        ):
            raise SpecError(
                f"{self.conf['attack']['_name_']} changes class labels, and the targets are not classes",
                "use integer labels, which a table has with `task: classification`, or an attack such as sign_flip",
                key="attack",
            )
        learns_classes = self.conf.get("task", {}).get("_target_") in LEARNS_CLASSES
        if adversary.acts_on in ("labels", "samples") and learns_classes and are_soft_labels(data.example[1]):
            raise SpecError(
                f"{self.conf['attack']['_name_']} changes class numbers, and the training set has soft labels",
                "return class numbers and mix them in a `train_step`, or choose an attack on gradients",
                key="attack",
            )
        if adversary.acts_on == "inputs" and not any(map(torch.is_floating_point, tensors_in(data.example[0]))):
            raise SpecError(
                f"{self.conf['attack']['_name_']} changes numbers, and the samples are tokens",
                "choose an attack on rows, such as sign_flip",
                key="attack",
            )
        if adversary.acts_on == "labels" and is_users(self.conf["attack"]):
            check_label_attack(adversary, data, device)
        shards, clients = self._partition(data)
        if fraction := self.values.client_holdout:
            shards, held_out = split_shards(shards, fraction, self.data_seed)
            data = replace(data, held_out=held_out)
        empty = [node for node, shard in enumerate(shards) if not len(shard)]
        if empty:
            raise SpecError(
                f"nodes {empty[:10]} got no samples of {len(data.train)}",
                "use fewer workers, more data or a milder partition",
                key="partition",
            )
        if self.values.client_test == "pooled":
            data = tested_on_held_out(data)
        elif self.values.client_test == "matched":
            data = with_matched_tests(data, shards, self.data_seed)
        if self.values.byzantine_data == "all":
            attackers, everything = set(self.byzantine()), data.trainable
            shards = [everything if node in attackers else shard for node, shard in enumerate(shards)]
        weights = data.train_weights
        if weights is not None and (idle := [node for node, shard in enumerate(shards) if not weights[shard].any()]):
            raise SpecError(
                f"all samples of nodes {idle[:10]} have weight 0 in the WeightedRandomSampler",
                "leave such samples out with torch.utils.data.Subset, or use fewer workers",
                key="dataset",
            )
        batch_size = self.values.batch_size * self.values.grad_accumulation
        noise = LabelNoise(self.values.label_noise, data, shards, self.data_seed) if self.values.label_noise else None
        return Batches(
            data,
            shards,
            batch_size,
            self.seed,
            adversary,
            device,
            data_seed=self.data_seed,
            noise=noise,
            clients=clients,
            sample_device=self._sample_device(device),
        )

    @property
    def _preprocess(self) -> Callable[[Any], Tensor] | None:
        return self.preprocessor.image if self.preprocessor else None

    def _transform(self, entry: Mapping[str, Any]) -> Any:
        make = factory({**entry, "_inline_": True}, self._allow)
        return make if entry.get("_partial_") else make()

    def shards(self, data: Dataset) -> list[np.ndarray]:
        """Indices of the training samples of each node."""
        return self._partition(data)[0]

    def _partition(self, data: Dataset) -> tuple[list[np.ndarray], np.ndarray | None]:
        """Return the shards, and the client (n,) of each node if the partition goes by client."""
        if isinstance(data, ClientData):
            return np.split(np.arange(len(data.train)), data.silos.bounds[1:-1]), None
        partition = self.conf["partition"]
        by = data.train_clients if partition.get("_by_client_") else self._classes_to_split(data)
        if by is None:
            raise SpecError(
                f"{partition['_name_']} gives each node the samples of one client, and the samples of "
                f"{self.conf['dataset']['_name_']} are nobody's",
                "write `partition: {client_map: {path: ...}}`, or choose another partition, such as dirichlet",
                key="partition",
            )
        rng = random.numpy_generator(self.data_seed, "partition")
        # The global generators were seeded with the dataset.
        make = partial(UserFunction, "partition", self.seeded_factory("partition"), seed=self.data_seed)

        def split(nodes: int) -> tuple[list[np.ndarray], np.ndarray | None]:
            if data._train_holders is not None:  # Each time that a sample is listed counts as a sample.
                held = data._train_holders.tocoo()
                samples, labels = (each.repeat(held.data).astype(np.int64) for each in (held.row, held.col))
            elif partition["_target_"].startswith("kuiper."):
                samples, labels = np.arange(len(by)), by.cpu().numpy()
            else:
                return own_shards(make, partition["_target_"], by.cpu().numpy(), nodes, rng), None
            places = list(make()(labels.copy(), nodes, rng))
            clients = np.array([labels[each[0]] for each in places]) if partition.get("_by_client_") else None
            parts, order = [samples[each] for each in places], data._train_order
            return parts if order is None else [part[order[part].argsort(kind="stable")] for part in parts], clients

        if self.values.partition_among == "all":
            return split(self.n)
        byzantine = self.byzantine()
        honest = np.setdiff1d(np.arange(self.n), byzantine)
        parts, clients = split(len(honest))
        owner_n = np.empty(self.n, np.int64)
        owner_n[honest], owner_n[byzantine] = np.arange(len(honest)), np.arange(len(byzantine)) % len(honest)
        return [parts[owner] for owner in owner_n], None if clients is None else clients[owner_n]

    def _classes_to_split(self, data: Dataset) -> Tensor:
        """Return the classes that the partition gets, also if the task, such as `custom`, has not made any."""
        partition = self.conf["partition"]
        needs_classes = partition.get("_targets_") == "classes"
        if data.train.labels is not None or not (needs_classes or is_users(partition)):
            return data.labels
        if (labels := apparent_classes(data)) is not None:
            inferred.log.info("partition: the targets are taken as %d classes", int(labels.max()) + 1)
            return labels
        if needs_classes:
            log.warning(
                "partition: %s goes by classes, and the targets are not classes, so all samples count as one class; "
                "choose iid, zipf or client_map",
                partition["_name_"],
            )
        return data.labels

    @cached_property
    def preprocessor(self) -> Preprocessor | None:
        """The tokenizer or image processor of a pretrained model; None for any other model."""
        model = self.conf["model"]
        if model["_target_"] != PRETRAINED:
            return None
        loads_head = model.get("weights", True) and model.get("pooling") != "mean" and not self.values.init_from
        return Preprocessor(model["name"], model.get("revision"), model.get("trust_remote_code", False), loads_head)

    def samples(self) -> Dataset:
        """The data set as it is read, with the clients of a client map."""
        data = self._client_data() if self.values.client_dataset else self._loaded("dataset", as_dataset)
        announce_reading(data)
        self.reading_advice = reading_advice(data, self.conf)
        partition = self.conf["partition"]
        file = not self.values.client_dataset and partition.get("_client_map_")
        if data._train_order is not None and (file or not partition.get("_by_client_")):
            if self.config["job"].get("default_partition"):  # The stored configuration must name the split in use.
                raise SpecError(
                    f"{self.conf['dataset']['_target_']} returns groups, which its source code does not show",
                    "write `partition: natural` to use them, or end the function with `return train, test, groups`",
                    key="partition",
                )
            data = replace(data, train_clients=None, _train_holders=None, _train_order=None)
        if self.values.client_test == "pooled":
            data = pooled(data, by_client=bool(partition.get("_by_client_")) and not file)
        return with_client_map(data, partition[file]) if file else data

    def _loaded(self, key: str, convert: Callable[..., Dataset], *client: int) -> Dataset:
        """Call the function of `dataset` or `client_dataset`, and convert its result."""
        seed_globals(int(random.keys(self.data_seed, "dataset", *client)))  # for random_split
        group, extras, defaults = self.conf[key], dict[str, Any](), dict[str, Any]()
        if self.preprocessor is not None:
            extras |= {"preprocessor": self.preprocessor, "preprocess": self.preprocessor.image}
            if not self.preprocessor.takes_images:
                defaults = {"pad_value": self.preprocessor.tokenizer.pad_token_id, "tokens": self.preprocessor.size}
                if self.conf["task"]["_targets_"] == "tokens":
                    defaults["classes"] = self.preprocessor.size
                defaults["_pads_left"] = self.preprocessor.tokenizer.padding_side == "left"
        if self.values.train_step or self.values.local_update or self.values.evaluate:
            defaults["_whole"] = True
        if group.get("_follows_task_"):
            extras["targets"] = self.conf["task"]["_targets_"]
        weights = self.config["job"].get("weights")
        with for_key("init_from"):
            saved = read_preprocessing(Path(weights["file"])) if weights and not client else {}
        extras["_saved"] = reusable(saved, group.get("_name_", ""))
        make = self.seeded_factory(key)
        make = partial(make.func, *client, *make.args, **make.keywords)
        data = convert(call(group, make, {"seed": self.data_seed}, **extras), **defaults, _budget=self._cache_budget)
        if not NORMALIZATION.is_missing_from(self.config):
            data = with_normalization(data, self._transform, self._preprocess)
        if (task := self.conf.get("task", {}).get("_target_")) in LEARNS_CLASSES:
            data = with_class_labels(data, binary=task.endswith("Binary"))
        if weights and not client:
            compare_with_saved(saved, data, str(self.values.init_from))
        if self.preprocessor is not None:
            self.preprocessor._check_classes(data.names, listed=bool(group.get("classes")))
        return data

    def _client(self, client: int) -> tuple[Dataset, Report]:
        """Load the data of one client, and describe it."""
        try:
            data = self._loaded("client_dataset", partial(as_own_dataset, lone="train"), client)
            report = describe(data, self.values.batch_size)
        except KuiperError as error:
            message = error.reason if error.key == "dataset" else error.message
            raise SpecError(f"client {client}: {message}", error.remedy, key="client_dataset") from error
        except Exception as error:
            raise SpecError(
                f"loading client {client} raised {type(error).__name__}: {error}",
                "the function runs on the host of that client, or on this machine in a simulation: is its data there?",
                key="client_dataset",
            ) from error
        if data.augment or data.masked or data.validation is not None:
            raise SpecError(
                f"the data of client {client} has a validation set, `augment` or `masked`",
                "return a training set or (train, test), as torch Datasets with their own transforms",
                key="client_dataset",
            )
        if registry.acts_on(self.conf["attack"]) == "samples" and not any(
            map(self.conf["attack"].get, ("words", "trigger"))
        ):
            report["white"] = white(data).tolist()  # all clients must paint the trigger in one color
        return data, report

    def _client_data(self) -> ClientData:
        """Load the hosted clients and the server's test set, and learn the sizes and classes of the others."""
        hosted = {client: self._load_client(client) for client in self.hosted}
        own, server = {str(client): report for client, (_, report) in hosted.items()}, None
        central = self.conf["dataset"]["_target_"] != NO_TEST_SET
        if central and self.loads_test_set:
            server = self._loaded("dataset", partial(as_own_dataset, lone="test"))
            own[SERVER] = describe(server, 2)
        reports = self._exchange(own)
        silos = Silos(self._client, hosted, [reports[str(client)] for client in range(self.n)])
        tested = central or any(report["test"] for report in silos.reports)
        if not (tested or self.values.client_holdout):
            log.warning(
                "client_dataset: there is no test set, so scores are of the clients' training samples; "
                "return (train, test), or set `dataset` or `client_holdout`"
            )
        return joined(silos, reports.get(SERVER), server)

    def _keep_to_this_machine(self) -> bool:
        """Have a trial build read only the data of processes on this machine; return False if it hosts no client."""
        if not self.values.client_dataset:
            return True
        processes = self.config["processes"]
        here = {node for each in processes if each["host"] == _THIS_MACHINE for node in each["nodes"] if node < self.n}
        if self.config["job"]["mode"] == "simulate" and processes[0]["host"] == _THIS_MACHINE:
            here = set(range(self.n))
        if not here:
            log.warning(
                "client_dataset: all clients are on other hosts, so the data and the model were not built; "
                "add --simulate to build them from files on this machine"
            )
        elif len(here) < self.n:
            log.warning(
                "client_dataset: %d clients are on other hosts, and this build uses the data of client %d for them",
                self.n - len(here),
                min(here),
            )
        load = cache(self._client)
        self._load_client = lambda client: load(client if client in here else min(here))
        self.loads_test_set = processes[0]["host"] == _THIS_MACHINE
        return bool(here)

    def dataset(self) -> Dataset:
        data = self.samples()
        # The reports of clients cover the test sets too.
        found = dict.fromkeys(("train", "test"), data.silos.digest()) if isinstance(data, ClientData) else digests(data)
        self.digests, self.form = found, form(data)
        return self.split(data)

    def split(self, data: Dataset) -> Dataset:
        """With the validation set held out, where the job has one."""
        validation, partition = self.values.validation, self.conf["partition"]
        sizes = (
            (partition.get("min_samples", 1), partition.get("max_samples")) if partition.get("_by_client_") else None
        )
        if validation and data.validation is not None:
            log.warning("validation: the held-out samples replace the dataset's own validation set; leave out one")
        return hold_out(data, validation, self.data_seed, sizes) if validation else data
