"""Imports the modules on its command line, and forks for each request on standard input (see `warm_starts.py`)."""

import gc
import importlib
import io
import json
import os
import pathlib
import socket
import sys
import types


def fork_orphan():
    """Return True in a grandchild, once its parent has ended, and the test's process has adopted it."""
    reader, writer = os.pipe()
    if child := os.fork():
        os.waitpid(child, 0)
    elif os.fork():
        os._exit(0)
    os.close(writer)
    if not child:
        os.read(reader, 1)
    os.close(reader)
    return not child


def serve():
    """Return only in a fork, with its request."""
    with socket.socket(fileno=os.dup(0)) as test:
        test.send(b"ready")
        while True:
            request, streams, _, _ = socket.recv_fds(test, 1 << 18, 3)
            if not request:
                sys.exit()
            if fork_orphan():
                test.send(b"%d" % os.getpid())
                return streams, json.loads(request)
            for stream in streams:
                os.close(stream)


def run(streams, arguments, folder, environment):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        old = getattr(sys, name)  # it shows the effect of PYTHONUNBUFFERED
        file = os.fdopen(number, old.buffer.mode, 0 if isinstance(old.buffer, io.FileIO) else -1, closefd=False)
        new = io.TextIOWrapper(file, old.encoding, old.errors, "\n", number == 2 or file.isatty(), old.write_through)
        vars(sys).update({name: new, f"__{name}__": new})
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv = arguments
    if arguments[1] == "-m":
        sys.argv = [os.path.join(*sys.modules[arguments[2]].__path__, "__main__.py"), *arguments[3:]]
        sys.path.insert(0, folder)
    else:
        sys.argv = arguments[1:]
        sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))
    # Unlike with runpy, the program's variables live until the interpreter ends.
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    main.__file__ = os.path.abspath(sys.argv[0])
    exec(compile(pathlib.Path(main.__file__).read_bytes(), main.__file__, "exec"), vars(main))


if __name__ == "__main__":
    for module in sys.argv[1:]:
        importlib.import_module(module)
    gc.freeze()  # a collection in a fork would copy all pages
    streams, request = serve()
    run(streams, **request)
