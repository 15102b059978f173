"""An image model of `transformers` as a stage of a pipeline in Rust."""

import sys
from typing import Any

try:
    import pyarrow as pa
    import torch
    from mobula import Actor, serve
    from mobula.data_stage import stage
    from transformers import AutoModel
except ModuleNotFoundError as error:
    sys.exit(f"{sys.executable} has no {error.name}: install it, or name another Python with --python")


class Features(Actor):
    def __init__(self, name: str, side: int) -> None:
        self.model = AutoModel.from_pretrained(name).to("cuda" if torch.cuda.is_available() else "cpu")
        self.shape = (-1, 3, side, side)

    @stage
    def extract(self, photos: pa.Table) -> dict[str, Any]:
        values = bytearray().join(tensor.as_buffer() for tensor in photos["tensor"])
        pixels = torch.frombuffer(values, dtype=torch.float32).reshape(self.shape)
        with torch.inference_mode():
            features = self.model(pixel_values=pixels.to(self.model.device)).pooler_output
        return {"path": photos["path"], "features": features.flatten(1).cpu().numpy()}


serve(Features)
