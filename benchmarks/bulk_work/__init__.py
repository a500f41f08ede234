"""How long do a restore, a repair, a join and an export take?"""
