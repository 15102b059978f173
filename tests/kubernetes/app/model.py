"""A model that is slow to load. Its weights are a variable of the image."""

import os
import socket
import time


class Model:
    def __init__(self, variant: str = "", mebibytes: int = 0) -> None:
        self.weights = os.environ["WEIGHTS"] + variant
        self.ballast = []
        for _ in range(mebibytes):
            self.ballast.append(os.urandom(1 << 20))
        if self.weights == "broken":
            raise ValueError("the weights are broken")
        time.sleep(float(os.environ["LOAD_S"]))

    def score(self) -> list[str]:
        return [self.weights, socket.gethostname(), str(os.getpid())]
