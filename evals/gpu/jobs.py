"""Short jobs on the hosts. Each must run on GPUs, and give the losses of a simulation on this machine's CPU."""

import json
import re
import statistics
from collections.abc import Callable, Collection
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path
from typing import Any

import torch

from evals.gpu import plain_loop
from evals.gpu.hosts import Hosts, environments
from evals.gpu.session import Session
from evals.gpu.training import events, samples, simulate, spec
from kuiper import registry
from kuiper.files.user_paths import expanded
from kuiper.models.pretrained.checkpoint import library, quiet

COMPARED = 3
"""Steps whose losses are compared. Rounding errors grow with each further step."""
FLOAT32, TF32, BFLOAT16 = 1e-4, 1e-2, 2e-2
"""Relative tolerances of losses: for sums in another order, for convolutions in TF32, and for bfloat16."""
SECONDS = 60
"""Time that must be left to start a job."""
WORDS = ["<end>", *"abcdefghijklmno"]


class Skipped(Exception):
    """A check cannot run on these hosts."""


class Jobs:
    """The checks that run as real processes. Each returns the details of its row, or raises."""

    def __init__(self, session: Session, hosts: Hosts, folder: Path) -> None:
        self._session, self._hosts, self._folder = session, hosts, folder
        self._drivers: dict[str, str | None] = {}
        self._shape, self._batch, self._steps = ((3, 16, 16), 8, 4) if session.small else ((3, 32, 32), 64, 30)
        samples(Path(expanded(hosts.data), "images.npz"), self._shape, 4 * hosts.workers * self._batch, 20)
        self._images = {"dataset": {"npz": {"path": f"{hosts.data}/images.npz"}}, "batch_size": self._batch}
        # On smaller images, ShuffleNet turns rounding errors into differences of several percent within three steps.
        samples(Path(expanded(hosts.data), "images32.npz"), (3, 32, 32), 4 * hosts.workers * self._batch, 20)
        self._shufflenet = self._images | {
            "dataset": {"npz": {"path": f"{hosts.data}/images32.npz"}},
            "model": {"torchvision": {"name": "shufflenet_v2_x1_0"}},
        }
        self._timed = self._images | {"model": "mnist_cnn" if session.small else "preact_resnet18"}

    def measure(self, skip: Collection[str]) -> None:
        """Run the checks, and show their table and that of the hosts."""
        session, works = self._session, True
        session.show("## Jobs", "", "| check | result | details |", "|---|---|---|")
        checks: dict[str, Callable[[], str]] = {
            "mlp": self.mlp,
            "batchnorm-aggregate": lambda: self.batch_norm("aggregate"),
            "batchnorm-reestimate": lambda: self.batch_norm("reestimate"),
            "batched": self.batched,
            "server-update": self.server_update,
            "step-time": self.step_time,
            "nccl": self.nccl,
            "pretrained": self.pretrained,
        }
        for name, check in checks.items():
            failures, details = len(session.failures), None
            with session.part(name):
                try:
                    if name in skip or not works:
                        raise Skipped("--skip names it" if works else "the first job failed")
                    if session.fits(name, SECONDS):
                        details = check()
                except Skipped as reason:
                    session.skip(name, str(reason))
            if len(session.failures) > failures:
                result, details, works = "FAILED", session.failures[-1].removeprefix(f"{name}: "), name != "mlp"
            elif details is None:
                result, details = "skipped", session.skipped[-1].removeprefix(f"{name}: ")
            else:
                result = "passed"
            session.show(f"| {name} | {result} | {details.replace('|', '/')} |")
        if self._hosts.found:
            session.show("", "## Hosts", "", *self._hosts.describe(self._drivers))

    def mlp(self) -> str:
        """Check a parameter server with two nodes per process."""
        conf = {"model": {"mlp": {"hidden": [64]}}, "dataset": "digits", "num_workers": 2 * self._hosts.workers}
        return self._compared("mlp", conf | {"steps": 10}, FLOAT32, steps=10)[1]

    def batch_norm(self, buffers: str) -> str:
        """Check ShuffleNet, whose layers of 58 channels put tensors at odd offsets of the parameter vector."""
        conf = self._shufflenet | {"buffers": buffers}
        return self._compared(f"batchnorm-{buffers}", conf | {"optimizer": {"sgd": {"lr": 1e-4}}}, TF32)[1]

    def batched(self) -> str:
        """Check convolutions and BatchNorm under vmap, with two nodes per process."""
        conf = self._images | {"model": {"convnet": {"norm": "batch", "dropout": 0}}, "engine": "batched"}
        return self._compared("batched", conf | {"num_workers": 2 * self._hosts.workers}, TF32)[1]

    def server_update(self) -> str:
        """Check the user's own model and server step, which keeps tensors in its state."""
        fedavg = {"clients_per_round": self._hosts.workers, "local_steps": 2}
        conf = self._images | {"algorithm": {"fedavg": fedavg}, "rounds": COMPARED, "steps": None}
        conf |= {key: {"_target_": f"own_objects.{key}"} for key in ("model", "server_update")}
        return self._compared("server-update", conf, TF32)[1]

    def step_time(self) -> str:
        """Time all_reduce over the default transport, and a plain loop with one worker's batch in every worker."""
        function = {"_target_": "plain_loop.report", "shape": list(self._shape), "batch": self._batch}
        fedavg = {"clients_per_round": self._hosts.workers, "local_steps": 1}
        conf = self._timed | {"algorithm": {"fedavg": fedavg}, "rounds": plain_loop.TIMED_ROUND, "steps": None}
        run_dir = self._run("plain-loop", conf | {"local_update": function | {"steps": self._steps}})
        seconds = []
        for name, environment in environments(run_dir).items():
            for line in re.findall(f"{plain_loop.MARK}(.*)", (run_dir / name / "log").read_text(errors="replace"))[-1:]:
                seconds.append(json.loads(line)["seconds"])
                self._drivers[environment["hostname"]] = json.loads(line)["driver"]
        details = self._all_reduce("step-time", {})[1]
        return f"{details}; a plain loop without communication takes {1000 * max(seconds):.1f} ms on the slowest worker"

    def nccl(self) -> str:
        """Check all_reduce over NCCL, with one worker per GPU."""
        count, keys = self._hosts.one_worker_per_gpu()
        if count < 2:
            raise Skipped(f"NCCL needs two GPUs, and the workers have {count}")
        run_dir, details = self._all_reduce("nccl", {"transport": "collective", "num_workers": count}, **keys)
        backends = re.findall(
            r"process group of \d+, backend (\w+)", (run_dir / "worker_1/log").read_text(errors="replace")
        )
        if backends[-1:] != ["nccl"]:
            raise RuntimeError(f"the backend is {''.join(backends[-1:]) or 'unknown'}: do two workers share a GPU?")
        return details

    def pretrained(self) -> str:
        """Check LoRA on a tiny Llama from a folder; transformers has kernels on the Hub for its layers."""
        if missing := [name for name in registry.table("model")["pretrained"]["_requires_"] if not find_spec(name)]:
            raise Skipped(f"{missing[0]} is not installed here: pip install -e '.[pretrained]'")
        builds = self._hosts.spec and self._hosts.spec.environment.mode == "auto"
        if not (builds or all(each["packages"].get("peft") for each in self._hosts.found.values())):
            raise Skipped("a host lacks the extra `pretrained`: install it there, or write `environment: auto`")
        data = self._hosts.data
        _write_llama(Path(expanded(data)))
        capabilities = [float(each["gpu"]["capability"]) for each in self._hosts.found.values() if "gpu" in each]
        dtype = "bfloat16" if min(capabilities, default=8) >= 8 else "float32"
        table = {"train": f"{data}/texts.jsonl", "test": f"{data}/texts.jsonl", "text": "text", "length": 16}
        model = {"pretrained": {"name": f"{data}/llama", "lora": {}, "frozen_dtype": dtype}}
        conf = {"model": model, "dataset": {"table": table}, "task": "language", "batch_size": 4}
        conf["optimizer"] = {"sgd": {"lr": 0.5}}
        details = self._compared("pretrained", conf, BFLOAT16 if dtype == "bfloat16" else FLOAT32)[1]
        return f"transformers {library('transformers').__version__} here, frozen weights in {dtype}; {details}"

    def _all_reduce(self, name: str, conf: dict[str, Any], **keys: Any) -> tuple[Path, str]:
        conf = self._timed | {"algorithm": "all_reduce", "steps": self._steps} | conf
        run_dir, details = self._compared(name, conf | {"optimizer": {"sgd": {"lr": 0.005}}}, TF32, **keys)
        times = [step["time"] for step in events(run_dir, "step")]
        seconds = statistics.median(after - before for before, after in pairwise(times[1:]))
        return (
            run_dir,
            f"{details}; {conf['model']} at {self._batch} images per worker: {1000 * seconds:.1f} ms per step",
        )

    def _complete(self, conf: dict[str, Any]) -> dict[str, Any]:
        defaults = {"algorithm": "parameter_server", "num_workers": self._hosts.workers, "steps": COMPARED}
        # `auto` leaves a server without a GPU on its CPU.
        defaults |= {"device": "cpu" if self._session.device == "cpu" else "auto", "save_model": "none"}
        return defaults | {"optimizer": {"sgd": {"lr": plain_loop.LR}}, "eval_interval": 1000} | conf

    def _run(self, name: str, conf: dict[str, Any], **keys: Any) -> Path:
        """Run a job, and raise if a worker has fallen back to the CPU."""
        run_dir = self._hosts.run(name, self._complete(conf), **keys)
        for process, found in environments(run_dir).items():
            if process != "ps" and not found["device"].startswith(self._session.device):
                raise RuntimeError(f"{process} ran on {found['device']}, with torch {found['packages']['torch']}")
        return run_dir

    def _compared(
        self, name: str, conf: dict[str, Any], tolerance: float, steps: int = COMPARED, **keys: Any
    ) -> tuple[Path, str]:
        """Run a job, and compare the losses of its first steps. If it has no more, compare its test loss too."""
        run_dir, conf = self._run(name, conf, **keys), self._complete(conf)
        length = "rounds" if "rounds" in conf else "steps"
        reference = conf | {"device": "cpu", length: steps, "transport": "mesh"}
        simulated, _ = simulate(spec(self._folder, f"{name}-on-cpu", **reference))
        found, expected = (
            [event["loss"] for event in events(each, "step")[:steps]]
            + [event["loss"] for event in events(each, "evaluation")[-1:] if conf[length] == steps]
            for each in (run_dir, simulated)
        )
        if None in found:
            raise RuntimeError(f"a loss is not finite: {found}")
        off = max(abs(ours / theirs - 1) for ours, theirs in zip(found, expected, strict=True))
        if off > tolerance:
            raise RuntimeError(
                f"losses differ from the CPU's by {off:.1e}, more than {tolerance:.0e}: {found}, {expected}"
            )
        return run_dir, f"{conf['num_workers']} nodes, losses within {off:.1e} of the CPU's"


def _write_llama(folder: Path) -> None:
    """Write a Llama with random weights, its tokenizer, and texts."""
    transformers, tokenizers = library("transformers"), library("tokenizers")
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: n for n, word in enumerate(WORDS)}, WORDS[0]))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    sizes = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "num_attention_heads": 4}
    config = transformers.LlamaConfig(vocab_size=len(WORDS), eos_token_id=0, initializer_range=0.1, **sizes)
    torch.manual_seed(0)
    with quiet():
        transformers.LlamaForCausalLM(config).bfloat16().save_pretrained(folder / "llama")
        transformers.PreTrainedTokenizerFast(tokenizer_object=words, eos_token=WORDS[0]).save_pretrained(
            folder / "llama"
        )
    texts = (" ".join(WORDS[1 + row % 5 : 8 + row % 7]) for row in range(4096))
    (folder / "texts.jsonl").write_text("".join(json.dumps({"text": text}) + "\n" for text in texts))
