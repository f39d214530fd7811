"""The blocking interface. Each method runs the coroutine of its counterpart in `odgm.aio`, without an event loop."""
