"""Carries out plans (`metadata.plans`): joins, departures and other changes that move data.

Read `reconfiguration` first, which has the operator's commands, and then `driver`, which moves a plan through its
stages. `node.upkeep.repair.bootstrap` copies the data.
"""
