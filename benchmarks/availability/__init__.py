"""What do clients notice during failures, overload and membership changes?"""
