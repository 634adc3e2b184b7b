"""The apps that `clients/scenarios` drives."""
