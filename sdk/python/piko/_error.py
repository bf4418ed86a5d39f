"""The package's exception."""


class PikoError(Exception):
    """A listener could not start, or has ended.

    `code` is the node's error code, such as `invalid_token`, or a local one, such as `connect_timeout`.
    """

    __module__ = "piko"

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message if self.code in self.message else f"{self.message} ({self.code})"
