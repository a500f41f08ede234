"""Does capacity follow the cores? Read `requests` first."""
