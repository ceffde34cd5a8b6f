"""Source code that wandb's thread parses does not make a parse in the training thread fail."""

import subprocess
import sys

SCRIPT = """
import ast, gc, threading
import kuiper.record.trackers.wandb

def parse_in_another_thread(phase, info):
    gc.callbacks.remove(parse_in_another_thread)
    thread = threading.Thread(target=ast.parse, args=("1",))
    thread.start()
    thread.join()

source = "x = [1, 2]\\n" * 5000  # enough nodes to start the garbage collector
gc.collect()
gc.callbacks.append(parse_in_another_thread)
print(len(ast.parse(source).body))
"""


def test_a_parse_survives_one_in_another_thread() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True)
    assert done.stdout == "5000\n", done.stderr
