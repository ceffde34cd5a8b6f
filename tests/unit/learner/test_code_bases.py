"""What existing code bases contain: large import graphs, argparse, sparse buffers, extra state and parametrised heads."""

import sys

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn.utils import parametrizations, prune

from kuiper.algorithms.federated.private_layers import FedPer
from kuiper.analysis import saved_model
from kuiper.cluster.prepare.packages import imports_of
from kuiper.config.compose import compose
from kuiper.config.instantiate import call, factory
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.learner.module.call_order import recording_calls
from kuiper.models.state_file import load_state, save_state
from kuiper.models.weights import load_weights
from tests.support.jobs import events, trajectory, write_spec
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate

pytestmark = pytest.mark.filterwarnings("ignore:Sparse .* beta", "ignore:.*weight_norm. is deprecated")

PROJECT = """import torch
from torch import nn
def data():
    x = torch.randn(64, 4)
    part = torch.utils.data.TensorDataset(x, (x[:, 0] > 0).long())
    return part, part
class Graph(nn.Module):
    def __init__(self, layout="sparse_coo"):
        super().__init__()
        self.first, self.second, self.out = nn.Linear(4, 4), nn.Linear(4, 4), nn.Linear(4, 2)
        self.second.weight = self.first.weight
        edges = torch.randn(4, 4) * (torch.rand(4, 4) < torch.rand(()))
        self.register_buffer("edges", (edges + torch.eye(4)).to_sparse(layout=getattr(torch, layout)))
        self.extra = {"scale": 1 + torch.rand(()).item(), "shift": torch.randn(2), 3: ("a", None, [True])}
    def get_extra_state(self): return self.extra
    def set_extra_state(self, state): self.extra = state
    def forward(self, x):
        x = self.second(self.first(torch.sparse.mm(self.edges, x.t()).t()))
        return self.out(x) * self.extra["scale"] + self.extra["shift"]
def normalised(by, old):
    wrap = getattr(nn.utils if old else nn.utils.parametrizations, by)
    return nn.Sequential(nn.Linear(4, 4), nn.ReLU(), wrap(nn.Linear(4, 2)))
"""


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    (tmp_path / "code_base.py").write_text(PROJECT)
    common = {"algorithm": "parameter_server", "num_workers": 2, "batch_size": 8, "steps": 4, "eval_interval": 2,
              "dataset": {"_target_": "code_base.data"}, "model": {"_target_": "code_base.Graph"}}
    yield lambda **conf: write_spec(tmp_path, "job", common | conf, 0, allow=["code_base"])
    sys.modules.pop("code_base", None)


def test_a_chain_of_lazy_imports_may_be_longer_than_the_recursion_limit(write, tmp_path):
    length = sys.getrecursionlimit()
    for number in range(length):
        (tmp_path / f"link{number}.py").write_text(f"def later():\n    import link{number + 1}\n")
    (tmp_path / "code_base.py").write_text(PROJECT + "import link0\n")
    spec = load(write(), simulate=True)
    assert f"link{length}" in imports_of(spec, [compose(spec, True)]).optional


@pytest.mark.parametrize("required", [False, True])
def test_a_script_sees_no_arguments(required, write, tmp_path, monkeypatch):
    (tmp_path / "code_base.py").write_text(
        f"import argparse\nparser = argparse.ArgumentParser()\nparser.add_argument('--width', default=32, required={required})\n"
        "args = parser.parse_args()\ndef widths(): return args.width, parser.parse_args().width\n")
    monkeypatch.setattr(sys, "argv", ["kuiper", "check", "--width", "1"])
    group = {"_target_": "code_base.widths", "_inline_": True}
    if required:
        with pytest.raises(SpecError, match="without arguments, and it exits with 2"):
            factory(group, ["code_base."])
    else:
        assert call(group, factory(group, ["code_base."]), {}) == (32, 32)
    assert sys.argv == ["kuiper", "check", "--width", "1"]


@pytest.mark.parametrize("layout", ["sparse_coo", "sparse_csr"])
def test_sparse_buffers_extra_state_and_tied_weights_are_saved_and_loaded(layout, write, tmp_path):
    import code_base

    from kuiper import random
    from kuiper.boundary.seeding import seed_globals

    model = {"_target_": "code_base.Graph", "layout": layout}
    spec = write(model=model, checkpoint_interval=3)
    run = simulate(tmp_path / "run", spec=spec)
    expected = trajectory(run)
    forget_last_checkpoint(run)
    assert trajectory(simulate(run, spec=spec, resume=True)) == expected and events(run, "resumed")[0]["step"] == 3

    loaded = saved_model.load(run, ["code_base."])  # Its constructor draws other edges and other extra state.
    seed_globals(int(random.keys(1, "dataset")))
    x, y = code_base.data()[1].tensors
    loss = events(run, "evaluation")[-1]["loss"]
    assert nn.functional.cross_entropy(loaded(x), y).item() == pytest.approx(loss, rel=1e-5)
    assert loaded.edges.layout is getattr(torch, layout) and loaded.extra[3] == ("a", None, [True])

    torch.save(loaded.state_dict(), tmp_path / "state.pt")
    for seed, file in enumerate([run / "ps/model.safetensors", tmp_path / "state.pt"] * 2):
        torch.manual_seed(seed)
        other = code_base.Graph(layout)
        load_weights(other, file)
        assert torch.equal(other(x), loaded(x))
    started = simulate(tmp_path / "started", spec=write(model=model, init_from=str(run)))
    assert events(started, "evaluation")[0]["loss"] == pytest.approx(loss, rel=1e-5)


@pytest.mark.parametrize("layout, blocks", [(torch.sparse_csc, None), (torch.sparse_bsr, (2, 2)), (torch.sparse_bsc, (2, 1))])
def test_other_sparse_layouts(layout, blocks, tmp_path):
    save_state({"edges": torch.eye(4).to_sparse(layout=layout, blocksize=blocks)}, tmp_path / "file")
    [edges] = load_state(tmp_path / "file").values()
    assert edges.layout is layout and torch.equal(edges.to_dense(), torch.eye(4))


def test_a_buffer_of_complex128(tmp_path):
    saved, other = nn.Linear(1, 1), nn.Linear(1, 1)
    for module in (saved, other):
        module.register_buffer("phases", torch.randn(3, dtype=torch.complex128))
    save_state(saved.state_dict(), tmp_path / "model.safetensors")
    load_weights(other, tmp_path / "model.safetensors")
    assert torch.equal(other.phases, saved.phases)


def test_state_that_needs_pickle_is_refused_by_name(tmp_path):
    with pytest.raises(SpecError, match="head._extra_state of its state dict holds <class 'object'>"):
        save_state({"head._extra_state": {"thing": object()}}, tmp_path / "file")


@pytest.mark.parametrize("wrap", [
    parametrizations.weight_norm, parametrizations.spectral_norm, parametrizations.orthogonal, nn.utils.weight_norm,
    nn.utils.spectral_norm, lambda layer: prune.identity(layer, "weight"),
    lambda layer: nn.utils.parametrize.register_parametrization(layer, "weight", nn.Linear(4, 4)),
])
def test_a_parametrised_layer_is_one_layer_of_the_head(wrap):
    model, calls = nn.Sequential(nn.Linear(4, 4), wrap(nn.Linear(4, 4)), wrap(nn.Linear(4, 2))), []
    with recording_calls(model, calls, []):
        model(torch.ones(1, 4))

    def private(head=(), layers=1):
        return set(FedPer.private_tensors(model, {"head": head, "private_layers": layers, "_calls_": calls}))

    middle, last = ({name for name, _ in model[at].named_parameters(str(at))} for at in (1, 2))
    assert private() == private(["2"]) == last and private(layers=2) == middle | last
    assert private(["2.weight"]) == last - {"2.bias"}


@pytest.mark.parametrize("old", [False, True])
@pytest.mark.parametrize("by", ["weight_norm", "spectral_norm"])
def test_fedper_keeps_the_whole_state_of_a_normalised_head(by, old, write, tmp_path):
    import code_base

    spec = write(model={"_target_": "code_base.normalised", "by": by, "old": old}, steps=None, rounds=2, client_holdout=0.25,
                 algorithm={"fedper": {"clients_per_round": 2, "overcommit": 1, "local_steps": 2}})
    private = load_file(simulate(tmp_path / "run", spec=spec) / "ps/private.safetensors")
    assert {name for name in private if name.startswith("0/")} == set(code_base.normalised(by, old)[2].state_dict(prefix="0/2."))
