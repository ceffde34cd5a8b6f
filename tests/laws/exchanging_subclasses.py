"""Subclasses of FedAvg whose group files inherit `exchanges`."""

from kuiper.algorithms.federated import FedAvg


class Strict(FedAvg):
    def __init__(self, job, **base):
        super().__init__(job, **base)


class Owning(FedAvg):
    def __init__(self, job, exchanges=5, **base):
        super().__init__(job, **base)
        self.own = exchanges

    def described(self, step, updates):
        return super().described(step, updates) | {"own": self.own}


class Asking(FedAvg):
    async def ask_cohort(self, link, step, row):
        return await super().ask_cohort(link, step, row)
