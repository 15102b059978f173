"""The handler as a FastAPI application, for uvicorn and for `mobula serve`."""

from fastapi import FastAPI

app = FastAPI()


@app.post("/")
async def noop(request: dict[str, int]) -> dict[str, int]:
    return {"y": request["x"]}
