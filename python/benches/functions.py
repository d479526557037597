"""The functions of the benchmarks."""

from anabranch import App, Context

app = App("bench")


@app.function
def three(ctx: Context, number: int) -> int:
    return sum(ctx.run(name, lambda _: number) for name in ("first", "second", "third"))


@app.function
def instant(_ctx: Context, number: int) -> int:
    return number


@app.function
def child(ctx: Context, _: None) -> None:
    ctx.signal("never")


@app.function
def parent(ctx: Context, _: None) -> None:
    ctx.call(child, None)
