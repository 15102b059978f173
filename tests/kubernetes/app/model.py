"""A model that is slow to load. Its weights are a variable of the image."""

import os
import socket
import time


class Model:
    def __init__(self) -> None:
        self.weights = os.environ["WEIGHTS"]
        if self.weights == "broken":
            raise ValueError("the weights are broken")
        time.sleep(float(os.environ["LOAD_S"]))

    def score(self) -> list[str]:
        return [self.weights, socket.gethostname(), str(os.getpid())]
