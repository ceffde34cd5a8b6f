"""pFedMe: Dinh, Tran and Nguyen, "Personalized Federated Learning with Moreau Envelopes", NeurIPS 2020.

On each batch, a client fits a personal model that a proximal term keeps near its copy of the global model, and then
moves that copy towards the personal model. The spec's optimizer takes this outer step. The paper's beta is the learning
rate of the `server_optimizer`.
"""

import torch
from torch import nn
from torch.func import functional_call
from torch.nn import functional as F


def client(model, batches, optimizer, state, proximal=15.0, inner_steps=5, personal_lr=0.09):
    """Train both models. The paper's lambda is `proximal`, and its K is `inner_steps`."""
    shared = {name: each for name, each in model.named_parameters() if each.requires_grad}
    personal = {name: nn.Parameter(each.detach().clone()) for name, each in shared.items()}
    inner = torch.optim.SGD(personal.values(), personal_lr, weight_decay=0.001)  # as in the authors' code

    def pull(moving, fixed):
        return proximal / 2 * sum((moving[name] - fixed[name].detach()).square().sum() for name in moving)

    losses, samples = [], 0
    for x, y in batches:
        for _ in range(inner_steps):
            loss = F.cross_entropy(functional_call(model, personal, x), y)
            inner.zero_grad()
            (loss + pull(personal, shared)).backward()
            inner.step()
        losses.append(loss.detach())
        samples += inner_steps * len(y)
        optimizer.zero_grad()
        pull(shared, personal).backward()
        optimizer.step()
    state.update({name: each.detach() for name, each in (*personal.items(), *model.named_buffers())})
    return {"loss": torch.stack(losses).mean(), "trained_samples": samples}  # The virtual clock charges these.


def personalize(model, state):
    """Load the client's personal model. A client that has not trained uses the global one."""
    model.load_state_dict(state, strict=False)
