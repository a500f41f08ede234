"""How long do a repair, a backup, a restore and a join take?"""
