"""Print the specs of the covering jobs, one per line. ROOT stands for the folder of tests/combinations/files.py.

    python -m tests.compat.covering_jobs | xz > tests/compat/releases/VERSION/covering.jsonl.xz
"""

import json
from pathlib import Path

from tests.combinations.covering import stored
from tests.combinations.jobs import job_of

if __name__ == "__main__":
    for ids in stored():
        print(json.dumps(job_of(ids).spec(Path("ROOT"))))
