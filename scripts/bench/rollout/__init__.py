"""A rolling deployment of one large service, while consumers call it through roost's libraries."""
