"""The calls for asyncio. generate.py makes them from those for threads."""
