"""A small Django project whose tasks run on z4. With `z4 dev` running, try:

python manage.py migrate
python manage.py z4_worker
python manage.py runserver

curl -d address=ann@example.com localhost:8000/orders/
curl localhost:8000/orders/1/
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line(sys.argv)
