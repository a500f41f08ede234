"""Reports problems that no call can raise to its caller."""


def log_warning(message: str) -> None:
    import logging  # noqa: PLC0415 (a short program should not wait for this import)

    logging.getLogger("quorate.client").warning("%s", message)
