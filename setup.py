"""Adds the recipes, and the specs of `kuiper init --from`, to a built package. The rest is in setup.cfg."""

import shutil
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildWithTemplates(build_py):
    def run(self) -> None:
        super().run()
        if self.editable_mode:  # `init` reads the clone
            return
        templates = Path(self.build_lib, "kuiper", "cli", "templates")
        shutil.rmtree(templates, ignore_errors=True)
        for pattern in ("configs/*.yml", "examples/*/*.yml", "examples/*/*.py", "evals/configs/*/conf.yml"):
            for path in Path().glob(pattern):
                (templates / path).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, templates / path)
        for definition in Path().glob("examples/*/recipe.yaml"):
            name = definition.parent.name
            recipe = Path(self.build_lib, "kuiper", "recipes", name)
            recipe.mkdir(parents=True, exist_ok=True)
            for path in (definition, definition.with_name(f"{name}.py")):
                shutil.copyfile(path, recipe / path.name)


setup(cmdclass={"build_py": BuildWithTemplates})
