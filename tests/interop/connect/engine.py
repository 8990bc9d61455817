"""The loop of a process that serves lakes.py's `Engine`. It needs only the standard library."""

import os
import pickle
import sys
from collections.abc import Callable
from typing import Any

# The engines and their child processes print to the standard output too.
RESPONSES = os.fdopen(os.dup(1), "wb")
os.dup2(2, 1)


def serve(*functions: Callable[..., Any]) -> None:
    """Responds to each pickled call with its result and its error, until the input closes."""
    by_name = {function.__name__: function for function in functions}
    while sys.stdin.buffer.peek(1):
        name, arguments = pickle.load(sys.stdin.buffer)
        try:
            response = by_name[name](*arguments), ""
        except Exception as error:  # noqa: BLE001 - the caller reports it
            response = None, f"{type(error).__name__}: {error}"
        pickle.dump(response, RESPONSES)
        RESPONSES.flush()
