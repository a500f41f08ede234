"""How fast is Quorate beside other stores?"""
