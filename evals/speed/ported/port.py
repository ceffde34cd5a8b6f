"""The repository's client as a `local_update`, and two variants that write measurements to the file $PORTED_NOTES."""

import os
import time

import repository

READS = 600


def client(model, batches, local_data, job):
    model.load_state_dict(repository.train(job, model, local_data, range(len(local_data))))


def note(*values):
    with open(os.environ["PORTED_NOTES"], "a") as file:
        print(*values, file=file)


def counting(model, batches, local_data, step, job):
    """Note the size of each call. In round 4, wait while the file `hold` exists beside the notes."""
    note(step, len(local_data))
    while step == 4 and os.path.exists(os.path.join(os.path.dirname(os.environ["PORTED_NOTES"]), "hold")):
        time.sleep(0.05)
    client(model, batches, local_data, job)


def seconds_per_read(dataset):
    share, began = repository.Share(dataset, range(READS)), time.process_time()
    for index in range(READS):
        share[index]
    return (time.process_time() - began) / READS


def reading(model, batches, local_data, job, kind):
    """Note the time of a read from `local_data` and from the repository's Dataset."""
    if len(local_data) == READS:
        note(seconds_per_read(local_data), seconds_per_read(repository.get_data(job, kind)[0]))
    client(model, batches, local_data, job)
