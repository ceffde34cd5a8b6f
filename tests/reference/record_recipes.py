"""Run the authors' code of each recipe on the job of tests/support/recipes.py, and record its results in recipes.json.

    python -m tests.reference.record_recipes FOLDER

FOLDER holds checkouts of the repositories in `SOURCES`. Their classes and functions run unchanged. This file gives them
kuiper's split, batches and initial weights, stands in for their logging and their GPU, and averages the models.
"""

import ast
import copy
import json
import math
import random as python_random
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace as Args
from unittest.mock import MagicMock

import numpy as np
import torch
from torch import nn, optim
from torch.nn import functional as F
from torch.utils.data import DataLoader

from kuiper import random
from kuiper.boundary.seeding import seed_globals
from kuiper.run import read_config
from tests.support.building import PartBuilder
from tests.support.recipes import BATCH, CLIENTS, LR, ROUNDS, STEPS, cnn, results, run

SOURCES = {
    "apfl": "MLOPTPSU/FedTorch ab8068d", "fedala": "TsingZ0/FedALA a7a9b21", "fedamp": "TsingZ0/PFLlib 0169ba7",
    "fedbabu": "jhoon-oh/FedBABU e34c15b", "fediir": "YamingGuo98/FedIIR 3e7a785", "fedlc": "TsingZ0/PFLlib 0169ba7",
    "fedntd": "Lee-Gihun/FedNTD be00ee5", "fedproto": "yuetan031/FedProto 97e42e2", "fedrep": "lgcollins/FedRep d82e629",
    "fedrod": "TsingZ0/PFLlib 0169ba7", "fedsam": "debcaldarola/fedsam 64bbf93", "moon": "QinbinLi/MOON 8fcba3c",
    "pfedme": "CharlieDinh/pFedMe caf24b1", "zeno": "xcgoner/icml2019_zeno 3a999dd",
}
RECORDED = Path(__file__).with_name("recipes.json")
VALUES = 4
"""The number of values that are kept of each tensor."""
EVERY = range(CLIENTS)


class Names(dict):
    """The globals of the authors' code. Whatever else it imports does nothing."""

    def __missing__(self, name):
        return getattr(sys.modules["builtins"], name, MagicMock())


class Bench:
    def __init__(self, checkout, folder):
        self.checkout, self.batches = checkout, PartBuilder(read_config(folder)).learner().batches
        self.data, self.sizes = self.batches.data, self.batches.sizes.tolist()
        self.shards = np.split(self.batches.samples, self.batches.starts[1:])
        random.seed_torch(1, "initial weights")
        self.server = cnn()

    def load(self, *files, **names):
        """Define the functions and classes of some files."""
        known = Names(torch=torch, nn=nn, F=F, optim=optim, np=np, copy=copy, math=math, time=time, random=python_random,
                      autograd=torch.autograd, DataLoader=DataLoader, Optimizer=optim.Optimizer, __name__="theirs", **names)
        for file in files:
            body = [each for each in ast.parse((self.checkout / file).read_text()).body if isinstance(each, ast.FunctionDef | ast.ClassDef)]
            exec(compile(ast.Module(body, []), file, "exec"), known)
        known |= names
        return Args(**known)

    def samples(self, indices):
        return self.data.train_x[indices], self.data.train_y[indices]

    def loader(self, client, number):
        """Seed the generators as kuiper does, and return the client's batches in a round."""
        indices = self.batches.indices(np.array([client]), number * STEPS + 1, STEPS).reshape(STEPS, -1)
        seed_globals(int(random.keys(1, "dropout", client, number * STEPS + 1)))
        return [self.samples(each) for each in indices]

    def counts(self, client):
        return self.data.train_y[self.shards[client]].bincount(minlength=10).float()

    def average(self, models, weighted=True):
        shares, states = np.array(self.sizes if weighted else [1] * CLIENTS), [model.state_dict() for model in models]
        self.server.load_state_dict({name: sum(share * state[name] for share, state in zip(shares / shares.sum(), states)) for name in states[0]})

    def fedavg(self, train, weighted=True):
        for number in range(ROUNDS):
            models = [copy.deepcopy(self.server).train() for _ in EVERY]
            for client, model in enumerate(models):
                train(client, model, self.loader(client, number))
            self.average(models, weighted)
        return self.server.state_dict()

    def losses(self, predict):
        tests = [self.samples(self.data.held_out[client]) for client in EVERY]
        return {"clients/loss": torch.stack([F.cross_entropy(predict(client, x), y) for client, (x, y) in enumerate(tests)])}

    def parameters(self):
        return dict(self.server.named_parameters())


def instance(kind, **attributes):
    made = object.__new__(kind)
    vars(made).update(attributes)
    return made


class Outputs(nn.Module):
    """The same network, with the outputs that the authors' models have."""

    def __init__(self, model, outputs):
        super().__init__()
        self.base, self.head, self.outputs = model.base, model.linear, outputs

    def forward(self, x):
        return self.outputs(z := self.base(x), self.head(z))


def private(models):
    return {name: each for client, model in enumerate(models) for name, each in model.state_dict(prefix=f"{client}/").items()}


def moon(bench):
    torch.Tensor.cuda = nn.Module.cuda = lambda self: self
    theirs, previous = bench.load("main.py", compute_accuracy=lambda *_, get_confusion_matrix=False, **__: (0,) * (2 + get_confusion_matrix)), {}
    wrap = lambda model: Outputs(model, lambda z, logits: (z, z, logits))

    def train(client, model, loader):
        frozen = [wrap(copy.deepcopy(each)).eval().requires_grad_(False) for each in (bench.server, *previous.get(client, ()))]
        theirs.train_net_fedcon(client, wrap(model), frozen[0], frozen[1:], loader, [], 1, LR, "sgd", 5.0, 0.5, Args(reg=1e-5), 0)
        previous[client] = [model]

    return bench.fedavg(train)


def fedntd(bench):
    theirs = bench.load(*(f"algorithms/{name}.py" for name in ("BaseClientTrainer", "fedntd/utils", "fedntd/criterion", "fedntd/ClientTrainer")))

    def train(client, model, loader):  # Its teacher has the mode in which the last evaluation has left the model.
        instance(theirs.ClientTrainer, model=model.eval(), device="cpu", criterion=theirs.NTD_Loss(10, 3, 2), datasize=0, local_epochs=1,
                 trainloader=loader, optimizer=optim.SGD(model.parameters(), LR, 0.9), _get_local_stats=dict).train()

    return bench.fedavg(train)


def fedsam(bench):
    from collections import defaultdict

    theirs = bench.load("models/clients/minimizers.py", "models/clients/sam_client.py", Client=object, defaultdict=defaultdict)
    return bench.fedavg(lambda client, model, loader: instance(theirs.SAMClient, model=model, rho=0.1, eta=0, trainloader=loader, device="cpu")
                        .run_epoch(optim.SGD(model.parameters(), LR), nn.CrossEntropyLoss()))


def fedbabu(bench):
    theirs = bench.load("models/Update.py", Dataset=object)
    args = Args(momentum=0.9, wd=0, local_ep=1, device="cpu")
    return bench.fedavg(lambda client, model, loader: instance(theirs.LocalUpdate, args=args, loss_func=nn.CrossEntropyLoss(), ldr_train=loader, pretrain=False)
                        .train(model, LR, 0.0), weighted=False)


def fedrep(bench):
    theirs, heads = bench.load("models/Update.py", Dataset=object), [copy.deepcopy(bench.server.linear) for _ in EVERY]
    args = Args(alg="fedrep", local_ep=3, local_rep_ep=1, dataset="digits", device="cpu", local_updates=math.inf)
    shared = [name for name in bench.server.state_dict() if name.startswith("base")]

    def train(client, model, loader):
        model.linear = heads[client]
        instance(theirs.LocalUpdate, args=args, loss_func=nn.CrossEntropyLoss(), ldr_train=loader, indd=None).train(model, shared, lr=LR)

    state = bench.fedavg(train, weighted=False)
    return {name: state[name] for name in shared} | bench.losses(lambda client, x: heads[client](bench.server.eval().base(x)))


def fediir(bench):
    """Its server trains BatchNorm's statistics while it computes the mean gradient, so only parameters are compared."""
    theirs, server = bench.load("domainbed/algorithms.py"), bench.server
    method = object.__new__(theirs.FedIIR)
    nn.Module.__init__(method)
    method.featurizer, method.classifier, method.device, method.global_epoch = server.base, server.linear, "cpu", 0
    method.hparams = {"lr": LR, "weight_decay": 0, "ema": 0.95, "penalty": 0.5}
    method.grad_mean = tuple(map(torch.zeros_like, server.linear.parameters()))
    for number in range(ROUNDS):
        method.update([(client, bench.loader(client, number)) for client in EVERY], 1)
    return bench.parameters()


def fedproto(bench):
    theirs = bench.load("lib/update.py", "lib/utils.py", Dataset=object, DatasetSplit=lambda _, indices: list(zip(*bench.samples(indices))))
    args = Args(optimizer="sgd", lr=LR, train_ep=1, ld=1, num_classes=10, verbose=False, device="cpu", num_users=1)
    models, prototypes = [copy.deepcopy(bench.server) for _ in EVERY], []
    wrapped = [Outputs(model, lambda z, logits: (logits.log_softmax(1), z)) for model in models]
    for number in range(ROUNDS):
        clients = [instance(theirs.LocalUpdate, args=args, device="cpu", criterion=nn.NLLLoss(), trainloader=bench.loader(client, number)) for client in EVERY]
        answers = [each.update_weights_het(args, 0, prototypes, model)[3] for each, model in zip(clients, wrapped)]
        prototypes = theirs.proto_aggregation(dict(enumerate(map(theirs.agg_func, answers))))
    test, accuracies = theirs.test_inference_new_het_lt, []
    test.__globals__["DatasetSplit"] = theirs.DatasetSplit
    for client in EVERY:
        [by_head], [of_both], _ = test(args, [wrapped[client]], None, [bench.counts(client).nonzero().flatten().tolist()], [bench.data.held_out[client]], prototypes)
        accuracies.append(100 * (2 * of_both - by_head))  # It does not reset its counters between the two classifiers.
    return private(models) | {"clients/top_1": torch.tensor(accuracies)}


def apfl(bench):
    class SGD(optim.SGD):
        def step(self, **_):
            super().step()

    def args():
        return MagicMock(num_comms=ROUNDS, fed_adaptive_alpha=False, fed_personal_alpha=0.3, local_index=0, rounds_comm=0)

    clients = [MagicMock(args=args(), model=copy.deepcopy(bench.server), model_personal=copy.deepcopy(bench.server), criterion=nn.CrossEntropyLoss()) for _ in EVERY]
    for each in clients:
        each.optimizer, each.optimizer_personal = SGD(each.model.parameters(), LR), SGD(each.model_personal.parameters(), LR)

    def online(server_args):
        for client, each in enumerate(clients):
            each.train_loader = bench.loader(client, server_args.rounds_comm - 1)
        return EVERY

    theirs = bench.load("fedtorch/comms/utils/eval.py", "fedtorch/comms/trainings/federated/centered/apfl.py", set_online_clients_centered=online,
                        load_data_batch=lambda _, x, y, __: (x, y), is_sync_fed=lambda args: args.local_index % STEPS == 0,
                        fedavg_aggregation_centered=lambda *_: bench.average([each.model for each in clients], weighted=False))
    theirs.train_and_validate_apfl_centered(clients, MagicMock(args=args(), model=bench.server))
    tests = [bench.samples(bench.data.held_out[client]) for client in EVERY]
    losses = [theirs.inference_personal(each.model_personal.eval(), bench.server.eval(), 0.3, each.criterion, (), *test)[0] for each, test in zip(clients, tests)]
    return bench.server.state_dict() | {"clients/loss": torch.stack(losses)}


def pfedme(bench):
    """Its server does not average BatchNorm's statistics. They are averaged here, as in kuiper."""
    theirs = bench.load(*(f"FLAlgorithms/{name}.py" for name in ("optimizers/fedoptimizer", "users/userbase", "users/userpFedMe")))
    personal = {}

    def train(client, model, loader):
        user = theirs.UserpFedMe("cpu", client, [0], [0], (model, "Mclr_CrossEntropy"), BATCH, LR, 1, 15, STEPS, "SGD", 5, 0.09)
        user.get_next_train_batch = iter(loader).__next__
        user.update_parameters = lambda new: personal.update({client: copy.deepcopy(user.model)}) or theirs.User.update_parameters(user, new)
        user.train(STEPS)
        model.load_state_dict(user.model.state_dict())

    bench.fedavg(train)
    return bench.parameters() | bench.losses(lambda client, x: personal[client].eval()(x))


def fedala(bench):
    """The authors take a random slice of a client's samples. Here they get all of the samples that the recipe has drawn."""
    theirs = bench.load("system/utils/ALA.py", "system/flcore/clients/clientALA.py", List=list, Tuple=tuple)
    clients = [instance(theirs.clientALA, model=copy.deepcopy(bench.server), local_steps=1, device="cpu", loss=nn.CrossEntropyLoss(),
                        ALA=theirs.ALA(client, nn.CrossEntropyLoss(), [], BATCH, 100, 2, 50.0)) for client in EVERY]
    for number in range(ROUNDS):
        for client, each in enumerate(clients):
            loader, shard = bench.loader(client, number), bench.shards[client]
            each.ALA.train_data = list(zip(*bench.samples(shard[torch.randperm(len(shard))[: int(0.8 * len(shard))]])))
            each.optimizer, each.load_train_data = optim.SGD(each.model.parameters(), LR), lambda: loader
            each.local_initialization(bench.server if number else each.model)
            each.train()
        bench.average([each.model for each in clients])
    return bench.server.state_dict()


def pfllib_client(kind, model, loader, **more):
    return instance(kind, model=model, load_train_data=lambda: loader, local_epochs=1, train_slow=False, device="cpu", loss=nn.CrossEntropyLoss(),
                    optimizer=optim.SGD(model.parameters(), LR), learning_rate_decay=False, train_time_cost={"num_rounds": 0, "total_cost": 0}, **more)


def fedlc(bench):
    """PFLlib calibrates by the counts of all clients together. As in the paper, each client gets its own here."""
    theirs = bench.load("system/flcore/clients/clientlc.py", Client=object)
    return bench.fedavg(lambda client, model, loader: pfllib_client(theirs.clientLC, model, loader, calibration=bench.counts(client) ** -0.25).train())


def fedrod(bench):
    """PFLlib starts the personal heads as copies of the initial one. They start at zero here."""
    theirs, heads = bench.load("system/flcore/clients/clientrod.py", Client=object), [nn.Linear(16, 10) for _ in EVERY]
    for each in nn.ModuleList(heads).parameters():
        nn.init.zeros_(each)

    def train(client, model, loader):
        pfllib_client(theirs.clientROD, Outputs(model, None), loader, head=heads[client], opt_head=optim.SGD(heads[client].parameters(), LR),
                      sample_per_class=bench.counts(client)).train()

    return bench.fedavg(train) | bench.losses(lambda client, x: bench.server.eval()(x) + heads[client](bench.server.base(x)))


def fedamp(bench):
    """PFLlib's proximal term has no gradient, because it is computed from detached weights. The paper's gradient is added here."""
    theirs = bench.load("system/flcore/clients/clientamp.py", "system/flcore/servers/serveramp.py", Client=object, Server=object)
    models = [copy.deepcopy(bench.server) for _ in EVERY]
    for number in range(ROUNDS):
        clients = [pfllib_client(theirs.clientAMP, model, bench.loader(client, number), id=client, client_u=copy.deepcopy(model), lamda=1, alphaK=1,
                                 send_slow=False, send_time_cost={"num_rounds": 0, "total_cost": 0}) for client, model in enumerate(models)]
        instance(theirs.FedAMP, selected_clients=clients, uploaded_ids=EVERY if number else [], uploaded_models=models, global_model=bench.server,
                 num_join_clients=CLIENTS, alphaK=0.2, sigma=0.8).send_models()
        for each in clients:
            pairs = zip(each.model.parameters(), each.client_u.parameters()) if number else ()
            hooks = [own.register_hook(lambda grad, own=own, mixed=mixed: grad + 2.0 * (own - mixed).detach()) for own, mixed in pairs]
            each.train()
            for hook in hooks:
                hook.remove()
    return private(models)


def zeno(bench):
    """The code is for MXNet, for which tensors stand in. A client's update takes the place of the negative gradient."""
    class Array(torch.Tensor):
        size = property(torch.Tensor.numel)
        asscalar, copy = torch.Tensor.item, torch.Tensor.clone

    nd = Args(concat=lambda *parts, dim: torch.cat(parts, dim), mean=torch.mean, zeros_like=torch.zeros_like)
    theirs, server = bench.load("nd_aggregation.py", nd=nd), bench.server
    tensors = lambda model: [each for each in model.state_dict().values() if each.is_floating_point()]
    server.collect_params = lambda: {at: Args(grad_req="write", data=lambda each=each: each.as_subclass(Array), set_data=each.copy_) for at, each in enumerate(tensors(server))}
    for number in range(ROUNDS):
        gradients, lent = [], []
        for client in EVERY:
            model, shard = copy.deepcopy(server).train(), bench.shards[client]
            for x, y in bench.loader(client, number):
                model.zero_grad()
                F.cross_entropy(model(x), y).backward()
                optim.SGD(model.parameters(), LR).step()
            lent += shard[torch.randperm(len(shard))[:4]].tolist() if client != 1 else []
            gradients.append([((old - new) * (-1 if client == 1 else 1)).as_subclass(Array) for old, new in zip(tensors(server), tensors(model))])
        with torch.no_grad():  # Its penalty is the mean square over rho_ratio.
            theirs.zeno(gradients, server.eval(), lambda logits, y: F.cross_entropy(logits, y).as_subclass(Array), 1, bench.samples(lent),
                        1 / (0.0005 * sum(each.numel() for each in tensors(server))), 1, 0, lambda *_: None)
    return server.state_dict()


def sampled(tensor):
    """Return a few evenly spaced values of a tensor."""
    values = torch.as_tensor(tensor).flatten()
    return values[torch.linspace(0, len(values) - 1, min(VALUES, len(values))).long()].tolist()


if __name__ == "__main__":
    recorded = json.loads(RECORDED.read_text()) if sys.argv[2:] else {}
    for name in sys.argv[2:] or SOURCES:
        with tempfile.TemporaryDirectory() as temporary:
            folder = run(name, Path(temporary))
            ours, bench = results(folder), Bench(Path(sys.argv[1], SOURCES[name].split()[0].partition("/")[2]), folder)
            theirs = {key: each.detach() for key, each in globals()[name](bench).items() if each.is_floating_point()}
        differences = {key: (torch.as_tensor(ours[key]) - each).abs().max().item() for key, each in theirs.items()}
        print(f"{name}: the largest difference is {max(differences.values()):.1e}, in {max(differences, key=differences.get)}")
        recorded[name] = {key: [round(value, 6) for value in sampled(each)] for key, each in theirs.items()}
    RECORDED.write_text("{\n" + ",\n".join(f"{json.dumps(name)}: {json.dumps(each)}" for name, each in recorded.items()) + "\n}\n")
