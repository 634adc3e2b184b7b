"""The adapter for FastAPI. It needs the extra `fastapi`."""

from outrigger.fastapi._adapter import Outrigger

__all__ = ["Outrigger"]
