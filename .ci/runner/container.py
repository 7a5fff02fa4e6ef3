"""What the tests do with a running container, whichever program runs it."""

from abc import ABC, abstractmethod
from typing import Self

from runner.machine import Process, until


class Container(ABC):
    def __init__(self, name: str, process: Process) -> None:
        """`process` prints the container's output, and ends with it."""
        self.name = name
        self.process = process

    @abstractmethod
    def spawn(self, line: str) -> Process:
        """Starts a line of bash in the container."""

    def prints(self, text: str) -> Self:
        until(f"{self.name} prints {text}", lambda: self.process.status is not None or text in self.process.output)
        assert text in self.process.output, self.process.ending()
        return self

    def exec(self, line: str) -> Process:
        process = self.spawn(line)
        until(f"{line} ends", lambda: process.status is not None)
        return process

    def sh(self, line: str) -> str:
        """Runs a command that must succeed and returns its output."""
        process = self.exec(line)
        assert process.status == 0, f"{line}\n{process.ending()}"
        return process.output

    def eventually(self, line: str) -> None:
        until(f"in {self.name}: {line}", lambda: self.exec(line).status == 0)
