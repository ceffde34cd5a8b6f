"""Functions that use one of kuiper's optional arguments. `source` writes each with and without a default."""

FUNCTIONS = {
    "local_update": """
def function(model, batches, optimizer, {}):
    for x, y in batches:
        optimizer.zero_grad()
        (F.cross_entropy(model(x), y) * (1 + size({name}))).backward()
        optimizer.step()
""",
    "train_step": """
def function(model, batch, {}):
    return F.cross_entropy(model(batch[0]), batch[1]) * (1 + size({name}))
""",
    "evaluate": """
def function(model, batches, {}):
    return {{"top_1": size({name})}}
""",
    "peer_update": """
def function(model, neighbours, {}):
    for parameter in model.parameters():
        parameter.data /= 1 + size({name})
""",
    "server_message": """
def function(model, {}):
    if send is not None:
        send.update({{name: 0.5 * each for name, each in model.state_dict().items()}})
    return {{}}
""",
    "aggregator": """
def function(rows, f, {}):
    return rows.mean(0) / (1 + size({name}))
""",
    "attack": """
def function(honest, count, {}):
    return -size({name}) * honest.mean(0).expand(count, -1)
""",
}
_START = """
from torch.nn import functional as F
from torch.optim import SGD

def size(value):
    return 0.0 if value is None else min(len(value), 3) / 4 if hasattr(value, "__len__") else value / 4

def stateful(model, batches, optimizer, state):
    state["calls"] = state.get("calls", 0) + 1
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()

def misnamed(model, local_data=None):
    assert hasattr(local_data, "batch_size")
    stateful(model, local_data, SGD(model.parameters(), 0.1), {{}})

def server(model, clients):
    pass

def reporting(model, batches, optimizer, upload, {}):
    upload["exchange"] = exchange
    for x, y in batches:
        optimizer.zero_grad()
        (F.cross_entropy(model(x), y) / exchange).backward()
        optimizer.step()
"""


def source(key, name, default=""):
    """Return a module whose `function` for a spec key takes an argument."""
    parameter = f"{name}={default}" if default else name
    return _START.format(parameter if name == "exchange" else "exchange") + FUNCTIONS[key].format(parameter, name=name)
