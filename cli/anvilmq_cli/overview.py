"""Lists the top-level commands by task in `anvilmq --help`."""

from typing import Any, Final

from anvilmq_cli.registration import Group

_SECTIONS: Final = {
    "Everyday commands": (
        "status",
        "job",
        "schedule",
        "flow",
        "queue",
        "add",
        "dashboard",
        "doctor",
    ),
    "Develop on this machine": ("try", "dev"),
    "Run workers": ("worker", "outbox"),
    "Bring in existing work": ("import", "load"),
    "Control order and duplicates": ("group", "receipt", "dedup"),
    "Operate the broker": ("monitor", "events", "admin", "restore", "version"),
}
"""Only the kubectl plugin has `status` and `restore`, and it lacks `try`."""
_TRY_EXAMPLE: Final = "Example: anvilmq try import.yaml -p day=2030-01-31"


class Overview(Group):
    """Shows the commands in sections, before the options."""

    def format_help_text(self, ctx: Any, formatter: Any) -> None:
        super().format_help_text(ctx, formatter)
        width = max(map(len, self.builders))
        for title, names in _SECTIONS.items():
            commands = {name: self.builders[name]() for name in names if name in self.builders}
            with formatter.section(title):
                formatter.write_dl(
                    [
                        (name.ljust(width), command.get_short_help_str(limit=100))
                        for name, command in commands.items()
                    ]
                )
                if "try" in commands:
                    formatter.write_paragraph()
                    formatter.write_text(_TRY_EXAMPLE)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Omit the flat list that would follow the options."""
