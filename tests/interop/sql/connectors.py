"""Connector statements for a worker of ottla-connect."""

from workers import FILE_SOURCE, FILES, STRING_CONVERTER


def create_file_source(topic: str) -> str:
    """Returns a statement whose connector has the topic's name, and writes the line `one` to it."""
    (FILES / topic).write_text("one\n")
    return (
        f"CREATE SOURCE CONNECTOR `{topic}` WITH ('connector.class'='{FILE_SOURCE}', 'file'='{FILES / topic}', "
        f"'topic'='{topic}', 'tasks.max'=1, 'value.converter'='{STRING_CONVERTER}');"
    )
