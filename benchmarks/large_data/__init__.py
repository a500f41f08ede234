"""How does a node behave when its data outgrows memory, or keeps growing?"""
