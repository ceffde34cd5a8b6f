"""FedIT and FFA-LoRA follow plain peft loops, under a server and under gossip."""

import pytest
import torch
from safetensors.torch import load_file

from tests.pretrained.jobs import builder, text_table, write_spec
from tests.support.jobs import events
from tests.support.pretrained import LABELS, TEXTS, model
from tests.support.simulating import simulate

CLIENTS, ROUNDS, LOCAL_STEPS, LR = 4, 3, 2, 0.1
FEDAVG = {"algorithm": {"fedavg": {"clients_per_round": CLIENTS, "overcommit": 1.0, "local_steps": LOCAL_STEPS}},
          "steps": None, "rounds": ROUNDS}
RING = {"algorithm": "d_psgd", "topology": "ring", "aggregator": None, "steps": ROUNDS}
RANDOM_FACTORS = (".lora_A.", ".lora_embedding_B.")


class Plain:
    """A peft model with the job's initial adapter. Each batch is the whole shard of a client."""

    def __init__(self, hf, peft, base, folder, method, algorithm):
        targets = ["query", "word_embeddings"]
        self.job = {"model": model(base, lora={"r": 2, "alpha": 4, "targets": targets, "method": method}), **algorithm,
                    "dataset": text_table(folder), "num_workers": CLIENTS, "batch_size": len(TEXTS) // CLIENTS}
        self.start = load_file(simulate(spec=write_spec(folder, **self.job, optimizer={"sgd": {"lr": 0.0}})) / "ps/model.safetensors")
        config = peft.LoraConfig(task_type="SEQ_CLS", r=2, lora_alpha=4, target_modules=targets, modules_to_save=["pooler.dense"])
        self.module = peft.get_peft_model(hf.AutoModelForSequenceClassification.from_pretrained(base, num_labels=3), config)
        self.trained = {name: each for name, each in self.module.named_parameters()
                        if each.requires_grad and not (method == "ffa" and any(part in name for part in RANDOM_FACTORS))}
        made = builder(folder, **self.job)
        self.shards, self.tokenize = made.shards(made.dataset()), hf.AutoTokenizer.from_pretrained(base)

    def descended(self, values, client, steps):
        self.module.load_state_dict(values, strict=False)
        optimizer, shard = torch.optim.SGD(self.trained.values(), lr=LR, weight_decay=0.1), self.shards[client]
        batch = self.tokenize([TEXTS[index] for index in shard], padding=True, return_tensors="pt")
        for _ in range(steps):
            optimizer.zero_grad()
            self.module(**batch, labels=LABELS[shard]).loss.backward()
            optimizer.step()
        return values | {name: each.detach().clone() for name, each in self.trained.items()}


def mean(models):
    return {name: torch.stack([each[name] for each in models]).mean(0) for name in models[0]}


@pytest.mark.parametrize("method", ["fedit", "ffa"])
def test_the_server_averages_the_trained_factors(hf, peft, models, tmp_path, method):
    plain = Plain(hf, peft, models / "bert", tmp_path, method, FEDAVG)
    expected = plain.start
    for _ in range(ROUNDS):
        expected = mean([plain.descended(expected, client, LOCAL_STEPS) for client in range(CLIENTS)])
    run_dir = simulate(spec=write_spec(tmp_path, **plain.job))
    found = load_file(run_dir / "ps/model.safetensors")
    torch.testing.assert_close(found, expected, atol=1e-5, rtol=0)
    assert {name for name in found if not torch.equal(found[name], plain.start[name])} == set(plain.trained)
    payload = 4 * CLIENTS * sum(each.numel() for each in plain.trained.values())
    assert payload <= events(run_dir, "step")[-1]["bytes_in"] <= payload + 100 * CLIENTS


@pytest.mark.parametrize("method", ["fedit", "ffa"])
def test_peers_mix_the_trained_factors(hf, peft, models, tmp_path, method):
    plain = Plain(hf, peft, models / "bert", tmp_path, method, RING)
    peers = [plain.start] * CLIENTS
    for _ in range(ROUNDS):
        stepped = [plain.descended(values, peer, 1) for peer, values in enumerate(peers)]
        mixed = [mean([peers[(peer + shift) % CLIENTS] for shift in (-1, 0, 1)]) for peer in range(CLIENTS)]
        peers = [{name: own[name] + after[name] - before[name] for name in own}
                 for own, after, before in zip(mixed, stepped, peers, strict=True)]
    found = load_file(simulate(spec=write_spec(tmp_path, **plain.job)) / "ps/model.safetensors")
    torch.testing.assert_close(found, mean(peers), atol=1e-5, rtol=0)


def test_attacks_and_noise_never_reach_frozen_factors(hf, peft, models, tmp_path):
    plain = Plain(hf, peft, models / "bert", tmp_path, "ffa", FEDAVG)
    job = plain.job | {"attack": "gaussian", "num_byzantine": 1, "aggregator": "median", "local_dp": "gaussian",
                       "checkpoint_interval": 2}
    run_dir = simulate(spec=write_spec(tmp_path, **job))
    found = {name: each.clone() for name, each in load_file(run_dir / "ps/model.safetensors").items()}
    assert {name for name in found if not torch.equal(found[name], plain.start[name])} == set(plain.trained)
    resumed = load_file(simulate(run_dir, spec=write_spec(tmp_path, **job), resume=True) / "ps/model.safetensors")
    torch.testing.assert_close(resumed, found, atol=0, rtol=0)
