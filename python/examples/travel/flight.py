"""The airline's functions. Their table `free` is not the hotels' table of that name."""

from typing import Any

from anabranch import App, Context, FinalError

app = App("flight")
main = app.cloud_function()
handler = app.lambda_handler()


@app.function
def offer(ctx: Context, seats: dict[str, int]) -> None:
    for flight, count in seats.items():
        ctx.table("free").add(flight, count)


@app.function
def reserve(ctx: Context, flight: str) -> int:
    """Returns the seat's number."""
    free, passengers = ctx.table("free"), ctx.table("passengers")
    with ctx.transaction():
        left = free.get(flight, 0)
        if left == 0:
            raise FinalError(f"the flight {flight} is sold out")
        free[flight] = left - 1
        booked = [*passengers.get(flight, []), ctx.key]
        passengers[flight] = booked
    return len(booked)


@app.function
def report(ctx: Context, flight: str) -> dict[str, Any]:
    free, passengers = ctx.table("free"), ctx.table("passengers")
    with ctx.transaction():
        return {"free": free.get(flight, 0), "passengers": passengers.get(flight, [])}
