"""Runs the CLI with `python -m anvilmq_cli`."""

from anvilmq_cli.main import main

if __name__ == "__main__":
    main()
