"""Two addresses: one sends a job, and one tells what came of it."""

import json

from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from leveret.django import app

from shop.tasks import total


@csrf_exempt
@require_POST
def order(request: HttpRequest) -> JsonResponse:
    """Send a job for the sum of a JSON array of prices. The answer has the id to ask with."""
    return JsonResponse({"id": total.send(json.loads(request.body)).url_id}, status=202)


def show(_request: HttpRequest, job_id: str) -> JsonResponse:
    """Tell what came of a sum."""
    job = app.job(job_id, total)
    state = job.state()
    return JsonResponse({"state": state, "total": job.result() if state == "succeeded" else None})


urlpatterns = [path("orders", order), path("orders/<job_id>", show)]
