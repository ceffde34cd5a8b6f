"""FedAsync (Xie, Koyejo and Gupta 2019): mix each arriving model into the global one, less so if it is stale."""


def server(model, clients, global_model, alpha=0.6, exponent=0.5):
    [client] = clients
    share = alpha / (1 + client.staleness) ** exponent
    before = global_model.state_dict()
    model.load_state_dict({name: (1 - share) * before[name] + share * each for name, each in client.weights.items()})
