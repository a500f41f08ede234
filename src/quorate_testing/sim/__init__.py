"""The simulator: it runs whole clusters of production nodes on virtual time, and checks their behaviour."""
