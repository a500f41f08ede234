"""The other members as this node sees them: messages to them and back, who is connected, slow or silent.

Pure modules: `incarnations`, `messages`.
"""
