"""The Python side of `languages.rs`."""

from dataclasses import dataclass

import mobula

weigh = mobula.Workflow("post.weigh/1", returns=int)


@dataclass
class Parcel:
    label: str
    grams: list[int]


def label(parcel: Parcel, grams: int) -> Parcel:
    mobula.current_step().write(parcel.label)
    return Parcel(f"{parcel.label}, {grams} g", parcel.grams)


@mobula.workflow("post.pack/1")
async def pack(flow: mobula.Flow, parcel: Parcel) -> Parcel:
    grams = await flow.options(reserve={"tokens": 20}).child(weigh, parcel)
    return await flow.step(label, parcel, grams)
