"""Books a room and a seat in one transaction. If the flight is sold out, the room stays free."""

from dataclasses import dataclass

from anabranch import App, Context

app = App("trip")
main = app.cloud_function()
handler = app.lambda_handler()


@dataclass
class Trip:
    hotel: str
    flight: str


@app.function
def book(ctx: Context, trip: Trip) -> dict[str, int]:
    with ctx.transaction():
        room = ctx.call("hotel.reserve", trip.hotel)
        seat = ctx.call("flight.reserve", trip.flight)
    # A real function would pass the key to its mail or payment service.
    ctx.run("confirm", lambda key: print(f"confirmation {key}: room {room}, seat {seat}"))
    return {"room": room, "seat": seat}
