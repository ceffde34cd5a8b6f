"""The examples that a spec can name as its `recipe`. `kuiper.recipes.moon` is examples/moon/moon.py.

A wheel and a code snapshot have copies of their folders here.
"""

from pathlib import Path

DEFINITION = "recipe.yaml"
"""The file with a recipe's parameters and the keys of job_conf that it sets."""
_HERE = Path(__file__).parent
_FOUND = sorted(_HERE.glob(f"*/{DEFINITION}")) or sorted(_HERE.parents[1].glob(f"examples/*/{DEFINITION}"))
FOLDERS = {path.parent.name: path.parent for path in _FOUND}
__path__ = [str(folder) for folder in FOLDERS.values()]


def files() -> dict[str, Path]:
    """Return the files of all recipes by their names in a wheel."""
    return {
        f"kuiper/recipes/{name}/{file}": folder / file
        for name, folder in FOLDERS.items()
        for file in (DEFINITION, f"{name}.py")
    }
