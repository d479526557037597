"""The three steps of `functions.py`, for Restate."""

import restate

steps = restate.Service("steps")


@steps.handler()
async def three(ctx: restate.Context, number: int) -> int:
    # A coroutine spares Restate's SDK the handover to a thread.
    async def step() -> int:
        return number

    return sum([await ctx.run_typed(name, step) for name in ("first", "second", "third")])


app = restate.app(services=[steps])
