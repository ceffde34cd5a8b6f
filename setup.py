"""Adds the shipped specs to a built package, for `kuiper init --from`. The rest of the build is in setup.cfg."""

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


setup(cmdclass={"build_py": BuildWithTemplates})
