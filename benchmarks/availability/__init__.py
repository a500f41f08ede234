"""What do clients notice during failures and overload?"""
