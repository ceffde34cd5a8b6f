"""An ordinary training script: logistic regression by minibatch SGD. Put your own in its place."""

import argparse
import math
import random

FEATURES = 20


def make_samples(count: int, rng: random.Random) -> list[tuple[list[float], int]]:
    """Draw points of two overlapping Gaussian classes. The best possible accuracy is about 91%."""
    labels = [rng.randrange(2) for _ in range(count)]
    return [([rng.gauss(0.6 * label - 0.3, 1) for _ in range(FEATURES)], label) for label in labels]


def predict(weights: list[float], x: list[float]) -> float:
    """Return the probability of class 1."""
    return 0.5 + 0.5 * math.tanh(0.5 * sum(weight * value for weight, value in zip(weights, x, strict=True)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, default=0.1)
    parser.add_argument("--epochs", type=int, default=10)
    parser.add_argument("--batch-size", type=int, default=20)
    parser.add_argument("--seed", type=int, default=0, help="decides the initial weights and the order of the samples")
    args = parser.parse_args()

    train, test = make_samples(1000, random.Random("train")), make_samples(1000, random.Random("test"))
    rng = random.Random(args.seed)
    weights = [rng.gauss(0, 0.5) for _ in range(FEATURES)]
    for epoch in range(1, args.epochs + 1):
        rng.shuffle(train)
        for start in range(0, len(train), args.batch_size):
            errors = [(x, predict(weights, x) - label) for x, label in train[start : start + args.batch_size]]
            for index in range(FEATURES):
                weights[index] -= args.lr * sum(error * x[index] for x, error in errors) / len(errors)
        likelihoods = [predict(weights, x) if label else 1 - predict(weights, x) for x, label in test]
        loss = -sum(math.log(max(each, 1e-12)) for each in likelihoods) / len(test)
        accuracy = sum(each > 0.5 for each in likelihoods) / len(test)
        print(f"Epoch {epoch}: test loss {loss:.4f}, accuracy {accuracy:.3f}")


if __name__ == "__main__":
    main()
