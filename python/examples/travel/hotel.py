"""The hotels' functions. Only they can reach the tables `free` and `guests`."""

from typing import Any

from anabranch import App, Context, FinalError

app = App("hotel")
main = app.cloud_function()
handler = app.lambda_handler()


@app.function
def offer(ctx: Context, rooms: dict[str, int]) -> None:
    for hotel, count in rooms.items():
        ctx.table("free").add(hotel, count)


@app.function
def reserve(ctx: Context, hotel: str) -> int:
    """Returns the room's number."""
    with ctx.transaction():
        if ctx.table("free").add(hotel, -1) < 0:
            raise FinalError(f"the hotel {hotel} is full")
        guests = [*ctx.table("guests").get(hotel, []), ctx.key]
        ctx.table("guests")[hotel] = guests
    return len(guests)


@app.function
def report(ctx: Context, hotel: str) -> dict[str, Any]:
    with ctx.transaction():
        return {"free": ctx.table("free").get(hotel, 0), "guests": ctx.table("guests").get(hotel, [])}
